// Runs one node of the database. Without arguments, it runs a demonstration with four nodes.
#include "example.hpp"

#include <algorithm>
#include <csignal>
#include <fstream>
#include <iostream>
#include <map>
#include <set>
#include <sstream>
#include <thread>

namespace {

constexpr char HELP[] = R"(A range-partitioned key-value database on RocksDB. Without arguments, runs a demonstration.

Usage: rocks-ranges node --id ID --dir DIRECTORY --listen ADDRESS --clients ADDRESS --join ADDRESSES
       rocks-ranges recover --dir DIRECTORY STEP ...    Rebuild a cluster. `recover help` lists the steps

  --id ID              The node's id. A new node waits until a request `create` or `add` names it
  --dir DIRECTORY      The directory for the log and the database
  --listen ADDRESS     The address for other nodes
  --clients ADDRESS    The IPv4 address for clients. Send `help` to it for a list of the requests
  --admin ADDRESS      The IPv4 address for operators: the page, the metrics, the probes and `raftyard partitions`
  --token-file FILE    The token that operators need for changes. Without it, the admin address changes nothing
  --join ADDRESSES     The addresses of some members of the cluster, separated by commas
  --initial ADDRESSES  Instead of --join: the nodes 1, 2, 3 and so on, which create the cluster without a request
  --split-bytes BYTES  The size at which a partition is split (default: 67108864)
  --library-defaults   Use the library's default settings, instead of those that suit a small demonstration
  --exit-with-parent   Exit when standard input is closed
)";

constexpr std::chrono::seconds HANDOVER_TIMEOUT{5};
constexpr uint64_t SPLIT_BYTES = 64 << 20;

using Flags = std::map<std::string, std::string>;

[[noreturn]] void reject(const std::string &problem) { throw std::invalid_argument(problem + "; see --help"); }

Flags parse_flags(const std::vector<std::string> &words) {
    if (words[0] != "node") reject("the command " + words[0] + " is unknown");
    const char *required[] = {"--id", "--dir", "--listen", "--clients"};
    Flags flags{{"--join", ""}, {"--initial", ""}, {"--split-bytes", ""}, {"--admin", ""}, {"--token-file", ""}};
    const std::set<std::string> switches{"--library-defaults", "--exit-with-parent"};
    for (const std::string &name : switches) flags[name] = "";
    for (const char *name : required) flags[name] = "";
    for (size_t index = 1; index < words.size(); ++index) {
        const std::string &word = words[index], name = word.substr(0, word.find('='));
        if (!flags.contains(name)) reject("the flag " + name + " is unknown");
        if (switches.contains(name)) {
            if (name != word) reject(name + " takes no value");
            flags[name] = "true";
        } else if (name != word) {
            flags[name] = word.substr(name.size() + 1);
        } else {
            if (++index == words.size() || words[index].starts_with("--")) reject(name + " needs a value");
            flags[name] = words[index];
        }
    }
    for (std::string name : required) {
        if (flags[name].empty()) reject(name + " is missing");
    }
    if (flags["--join"].empty() == flags["--initial"].empty()) reject("pass either --join or --initial");
    if (flags["--admin"].empty() && !flags["--token-file"].empty()) reject("--token-file needs --admin");
    return flags;
}

raftyard::Options choose_options(uint64_t id, const Flags &flags) {
    const std::string &directory = flags.at("--dir");
    const std::string &split_bytes = flags.at("--split-bytes");

    if (!flags.at("--library-defaults").empty()) {
        if (!split_bytes.empty()) reject("pass either --library-defaults or --split-bytes");
        return {id, directory + "/log"};
    }
    return node_options(id, directory, split_bytes.empty() ? SPLIT_BYTES : parse_number(split_bytes, "--split-bytes"));
}

std::string with_ids(const std::string &addresses) {
    std::istringstream stream(addresses);
    std::string list, address;
    for (int id = 1; std::getline(stream, address, ','); ++id) {
        list += std::format("{}{}={}", id > 1 ? "," : "", id, address);
    }
    return list;
}

std::string read_file(const std::string &path) {
    std::ifstream file(path);
    if (!file) throw_errno("cannot read " + path);
    return {std::istreambuf_iterator<char>(file), {}};
}

// Serves each client on a separate thread.
[[noreturn]] void serve_all(const raftyard::Cluster &cluster, const std::string &backup_file, const Socket &listener) {
    while (true) {
        try {
            auto client = std::make_unique<Socket>(accept4(listener.fd, nullptr, nullptr, SOCK_CLOEXEC));
            std::thread([&, socket = std::move(client)] { serve(cluster, backup_file, *socket); }).detach();
        } catch (const std::system_error &error) {
            std::cerr << "cannot accept a client: " << error.what() << '\n';
            std::this_thread::sleep_for(std::chrono::milliseconds(100));
        }
    }
}

// Call this before any thread starts, so that all threads inherit the mask.
sigset_t block_sigterm() {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &signals, nullptr);
    return signals;
}

// Exits without running destructors, because the clients' threads still refer to the cluster.
[[noreturn]] void exit_on_signal(const raftyard::Cluster &cluster, const sigset_t &signals) try {
    int received;
    sigwait(&signals, &received);

    cluster.shutdown_gracefully(HANDOVER_TIMEOUT);
    std::_Exit(0);
} catch (const std::exception &error) {
    std::cerr << "error: " << error.what() << '\n';
    std::_Exit(1);
}

[[noreturn]] void run_node(Flags flags) {
    sigset_t signals = block_sigterm();

    uint64_t id = parse_number(flags["--id"], "--id");
    auto options = choose_options(id, flags);
    options.set("listen", flags["--listen"]);
    options.set("join", flags["--join"]).set("initial_nodes", with_ids(flags["--initial"]));
    if (!flags["--token-file"].empty()) options.set("admin_token", read_file(flags["--token-file"]));

    Socket listener;
    listener.bind(flags["--clients"]);
    if (listen(listener.fd, SOMAXCONN) != 0) throw_errno("cannot listen on " + flags["--clients"]);
    if (!flags["--exit-with-parent"].empty()) {
        std::thread([] {
            for (char byte; read(STDIN_FILENO, &byte, 1) > 0;) {}
            std::_Exit(0);
        }).detach();
    }
    raftyard::log_to_stderr(RAFTYARD_LOG_INFO);
    raftyard::Cluster cluster = open_node(options, flags["--dir"]);
    if (!flags["--admin"].empty()) start_admin(cluster, flags["--admin"]);
    std::cout << "node " << id << " serves clients on " << flags["--clients"] << std::endl;

    const std::string backup_file = flags["--dir"] + "/backup";
    std::thread([&] { serve_all(cluster, backup_file, listener); }).detach();
    exit_on_signal(cluster, signals);
}

// The library parses all words after an optional --dir.
int run_recovery(std::vector<std::string>::const_iterator word, std::vector<std::string>::const_iterator end) {
    if (word == end || word->substr(0, word->find('=')) != "--dir") return recover_node(".", {word, end});
    if (*word != "--dir") return recover_node(word->substr(word->find('=') + 1), {word + 1, end});

    if (word + 1 == end) reject("--dir needs a value");
    return recover_node(word[1], {word + 2, end});
}

} // namespace

int main(int argc, char **argv) try {
    std::vector<std::string> words(argv + 1, argv + argc);
    if (!words.empty() && words[0] == "recover") return run_recovery(words.begin() + 1, words.end());

    if (std::ranges::contains(words, "--help") || std::ranges::contains(words, "-h")) {
        std::cout << HELP;
    } else if (words.empty()) {
        run_demo();
    } else {
        run_node(parse_flags(words));
    }
} catch (const std::exception &error) {
    std::cerr << "error: " << error.what() << '\n';
    return 1;
}
