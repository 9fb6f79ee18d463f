// Starts three nodes in this process, fills the database, adds a fourth node, and scans all keys through that node.
#include "example.hpp"

#include <iostream>
#include <thread>
#include <utility>

namespace {

using namespace std::chrono_literals;

constexpr size_t KEYS = 2000;
constexpr size_t VALUE_BYTES = 500;
constexpr size_t IN_FLIGHT_MAX = 64;
// Far below a realistic size, so that a small database has many partitions.
constexpr size_t SPLIT_BYTES = 128 << 10;
constexpr size_t PARTITIONS_MIN = KEYS * VALUE_BYTES / SPLIT_BYTES;

std::string key(size_t number) { return std::format("key{:05}", number); }
std::string value(size_t number) { return std::format("{:0{}}", number, VALUE_BYTES); }

// One thread keeps many requests in flight.
void fill(const std::vector<raftyard::Cluster> &nodes) {
    raftyard::Queue queue;
    for (size_t sent = 0, done = 0; done < KEYS; done += queue.poll()) {
        for (; sent < KEYS && sent < done + IN_FLIGHT_MAX; ++sent) {
            std::string command = char{PUT} + value(sent);
            nodes[sent % nodes.size()].propose_exactly_once(key(sent), command, queue.then(&raftyard::Result::check));
        }
    }
}

// Prints the status whenever it changes, until the cluster is settled and `host` has enough partitions.
void wait_for_partitions(const raftyard::Cluster &host, size_t count) {
    std::string shown;
    for (auto deadline = std::chrono::steady_clock::now() + 3min; std::chrono::steady_clock::now() < deadline;) {
        std::string status = execute(host, "status");
        if (std::exchange(shown, status) != status) std::cout << "  " << status << std::endl;
        if (status.starts_with("settled") && host.local_partitions()->count >= count) return;
        std::this_thread::sleep_for(200ms);
    }
    throw std::runtime_error("the cluster has not settled within three minutes");
}

} // namespace

void run_demo() {
    // The system's temporary directory is often in memory, where a log would not be durable.
    LocalNodes local(".");
    std::vector<raftyard::Cluster> nodes;
    auto start = [&](uint64_t id) {
        auto options = node_options(id, local.directory(id), SPLIT_BYTES);
        options.set("listen", local.address(id)).set("join", local.address(1));
        nodes.push_back(open_node(options, local.directory(id)));
    };
    std::cout << "Starting three nodes. Each status has the number of partitions, and NODE:REPLICAS" << std::endl;
    for (uint64_t id = 1; id <= 3; ++id) start(id);
    nodes[0].create(local.list(3));
    wait_for_partitions(nodes[0], 1);

    std::cout << "Writing " << KEYS << " keys through all nodes" << std::endl;
    fill(nodes);
    wait_for_partitions(nodes[0], PARTITIONS_MIN);

    std::cout << "Adding node 4" << std::endl;
    start(4);
    nodes[0].add_node(4, local.address(4));
    wait_for_partitions(nodes[3], PARTITIONS_MIN / 2);

    std::string expected;
    for (size_t number = 0; number < KEYS; ++number) expected += std::format("{}={}\t", key(number), value(number));
    if (execute(nodes[3], "scan " + std::to_string(KEYS + 1)) + "\t" != expected) {
        throw std::runtime_error("the scan has not returned the written pairs");
    }
    std::cout << "A scan through node 4 has returned all " << KEYS << " keys in order" << std::endl;
}
