// Opens the RocksDB stores and the backups that the releases wrote. tests/released/README.md describes the archives.
#include "script_store.hpp"

#include <cstdlib>
#include <fstream>
#include <sstream>

namespace {

struct Released : Fixture {
    // The catalogs in the archives have the ports that follow this port.
    static constexpr int BASE_PORT = 7610;

    static std::string address(int id) { return "127.0.0.1:" + std::to_string(BASE_PORT + id); }

    // The application that wrote the archives sets a value with '=', appends to it with '+', and erases it with '-'.
    static std::string apply(const Request &command, rocks::Transaction &transaction) {
        char operation = command.data.front();
        std::string value = operation == '+' ? transaction.get(command.key).value_or("") : "";
        value += command.data.substr(1);

        if (operation == '-') transaction.erase(command.key);
        else transaction.put(command.key, value);
        return std::to_string(value.size());
    }

    static std::string get(const Request &query, const rocks::View &view) { return view.get(query.key).value_or(""); }

    // Returns a node that serves its own reads.
    static std::unique_ptr<Cluster> open(const fs::path &root, int id, int member) {
        fs::path home = root / std::to_string(id);
        Options settings(id, (home / "log").string());
        settings.set("listen", address(id)).set("join", address(member)).set("segment_bytes", "256KiB");
        settings.set("read_mode", "Follower").set("merge_bytes", "0").set("request_timeout", "3m");

        return std::make_unique<Cluster>(settings, std::make_shared<rocks::Store>((home / "data").string(), apply, get));
    }

    static std::string hex(std::string_view data) {
        std::string text;
        for (unsigned char byte : data) text += {"0123456789abcdef"[byte / 16], "0123456789abcdef"[byte % 16]};
        return text;
    }

    static void expect_pairs(const Cluster &node, const fs::path &root) {
        std::ostringstream expected;
        expected << std::ifstream(root / "pairs").rdbuf();

        // A cluster of 0.1.4 rejects scans until it has raised its format.
        std::string found;
        eventually([&] {
            found.clear();
            for (auto [key, value] : node.scan({})) found += hex(key) + " " + hex(value) + "\n";
            return true;
        });
        EXPECT_TRUE(!found.empty() && found == expected.str()) << root;
    }
};

TEST_F(Released, TheStoresAndTheBackupsOpen) {
    fs::path archives = fs::path(__FILE__).parent_path() / "../../../tests/released/data";

    for (std::string name : {"rocksdb-0.1.4", "rocksdb-0.1.5"}) {
        fs::path root = fs::path(local.directory(1)) / name;
        fs::create_directories(root);
        std::string unpack = "tar -xof '" + (archives / name).string() + ".tar.xz' -C '" + root.string() + "'";
        ASSERT_EQ(std::system(unpack.c_str()), 0);

        std::vector<std::unique_ptr<Cluster>> nodes;
        for (int id : {1, 2, 3}) nodes.push_back(open(root, id, 1));
        for (const auto &node : nodes) expect_pairs(*node, root);
        EXPECT_EQ(nodes[0]->propose_exactly_once("once", "+y").data(), "2");

        auto restored = open(root, 4, 4);
        restored->create("4=" + address(4));
        restored->restore((root / "backup").string());
        expect_pairs(*restored, root);
    }
}

} // namespace
