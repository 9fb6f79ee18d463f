// Opens the RocksDB stores and the backups that the releases wrote. tests/released/README.md describes the archives.
#include "script_store.hpp"

#include <cstdlib>
#include <fstream>
#include <sstream>

namespace {

struct Released : Fixture {
    // The catalogs in the archives have the ports that follow this port.
    static constexpr int BASE_PORT = 7610;

    static inline std::atomic<size_t> unchecked_commands{0};

    static std::string address(int id) { return "127.0.0.1:" + std::to_string(BASE_PORT + id); }

    // The application that wrote the archives sets a value with '=', appends to it with '+', and erases it with '-'.
    // The other commands reach beyond their partition, which release 0.1.5 has allowed.
    static std::string apply(const Request &command, rocks::Transaction &transaction) {
        if (!command.is_checked) ++unchecked_commands;

        char operation = command.data.front();
        Range tail{command.key, std::nullopt};
        if (operation == '~') {
            transaction.erase_range(tail);
            return "";
        }

        std::string value(command.data.substr(1));
        if (operation == '+') value = transaction.get(command.key).value_or("") + value;
        if (operation == '#') value = std::to_string(pairs_from(command.key, transaction).size());
        if (operation == '?') value = value_or_error(transaction, value);

        if (operation == '-') transaction.erase(command.key);
        else transaction.put(command.key, value);
        return std::to_string(value.size());
    }

    static std::string value_or_error(const rocks::View &view, std::string_view key) try {
        return view.get(key).value_or("");
    } catch (const std::out_of_range &error) {
        return error.what();
    }

    static std::string get(const Request &query, const rocks::View &view) { return view.get(query.key).value_or(""); }

    fs::path unpack(const std::string &name) const {
        fs::path archive = fs::path(__FILE__).parent_path() / "../../../tests/released/data" / (name + ".tar.xz");
        fs::path root = fs::path(local.directory(1)) / name;
        fs::create_directories(root);

        std::string command = "tar -xof '" + archive.string() + "' -C '" + root.string() + "'";
        if (std::system(command.c_str()) != 0) throw std::runtime_error(command + " has failed");
        return root;
    }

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

        // An older cluster serves no requests until it has raised its format.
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
    for (std::string name : {"rocksdb-0.1.4", "rocksdb-0.1.5"}) {
        fs::path root = unpack(name);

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

// Only node 1 has applied the last commands. Nodes 2 and 3 must reach the same data from their own logs.
TEST_F(Released, TheUnappliedEntriesKeepTheirEffect) {
    fs::path root = unpack("rocksdb-killed-0.1.5");
    unchecked_commands = 0;

    std::vector<std::unique_ptr<Cluster>> nodes;
    for (int id : {2, 3}) nodes.push_back(open(root, id, 1));
    for (const auto &node : nodes) expect_pairs(*node, root);
    EXPECT_GT(unchecked_commands, 0U);

    nodes.push_back(open(root, 1, 1));
    expect_pairs(*nodes.back(), root);
    EXPECT_EQ(nodes.back()->propose_exactly_once("once", "+y").data(), "2");
}

} // namespace
