// Measures the wrapper with storage that does nothing. Three durable nodes run in this process, and 1,024 writes of 128
// bytes are in flight to the leaders of random groups. Prints the writes per second and the CPU microseconds per write.
#include "example/system.hpp"

#include <raftyard.hpp>

#include <ctime>
#include <span>
#include <thread>
#include <unordered_map>

namespace {

using namespace raftyard;
using namespace std::chrono_literals;
using Clock = std::chrono::steady_clock;

constexpr int IN_FLIGHT = 1024;
const std::string VALUE(128, 7);

struct NullEngine : Engine {
    void apply(Commands) override {}
};

struct NullStore : Store {
    Position open(uint64_t) override { return {}; }
    void apply(GroupBatches) override {}
    void sync() override {}
    void destroy(uint64_t) override {}
};

// Keeps only Raftyard's records.
struct RecordStore : PartitionStore {
    struct Batch : WriteBatch {
        explicit Batch(RecordStore &owner) : store(owner) {}
        std::string apply(const Request &) override { return {}; }
        void clear(Range) override {}
        void commit(Records changes) override {
            std::lock_guard lock(store.mutex);
            for (auto [key, value] : changes) {
                if (value) store.stored[std::string(key)] = *value;
                else store.stored.erase(std::string(key));
            }
        }
        RecordStore &store;
    };

    std::vector<std::pair<std::string, std::string>> records() override {
        std::lock_guard lock(mutex);
        return {stored.begin(), stored.end()};
    }
    std::unique_ptr<WriteBatch> begin() override { return std::make_unique<Batch>(*this); }
    void sync() override {}
    std::string read(const Request &) override { return {}; }
    std::unique_ptr<Source> snapshot(Range) override { return string_source(""); }
    std::unique_ptr<Sink> restore(Range) override {
        return string_sink([this](const std::string &, const Install &install) { begin()->commit(install.records); });
    }
    Size measure(Range) override { return {}; }
    bool has_data(Range) override { return false; }

    std::mutex mutex;
    std::unordered_map<std::string, std::string> stored;
};

template <class Condition> void wait_until(Condition holds) {
    for (auto deadline = Clock::now() + 2min; Clock::now() < deadline; std::this_thread::sleep_for(50ms)) {
        try {
            if (holds()) return;
        } catch (const Error &error) {
            if (!error.is_retryable && !error.is_outcome_unknown) throw;
        }
    }
    throw std::runtime_error("the groups have not started within two minutes; use fewer groups");
}

struct Benchmark {
    uint64_t groups;
    std::chrono::seconds duration;
    LocalNodes local;

    Options options(uint64_t id) const {
        return std::move(Options(id, local.directory(id)).set("listen", local.address(id)).set("pin", "false"));
    }

    // `write` receives the number of a group, and the last argument of its request.
    template <class Write> void measure(Write write) const {
        Queue queue;
        uint64_t random = 0, done = 0, failed = 0;
        std::function<void()> send;
        auto on_result = [&](const Result &result) {
            ++(result.ok() ? done : failed);
            send();
        };
        send = [&] {
            random = random * 6364136223846793005U + 1442695040888963407U;
            write((random >> 33) % groups, queue.then(std::ref(on_result)));
        };
        auto run_for = [&](std::chrono::seconds time) {
            done = failed = 0;
            auto start = Clock::now();
            while (Clock::now() < start + time) queue.poll(10);
            return std::chrono::duration<double>(Clock::now() - start).count();
        };
        for (int client = 0; client < IN_FLIGHT; ++client) send();
        run_for(1s);
        std::clock_t cpu_before = std::clock();
        double seconds = run_for(duration), writes = double(done);
        std::printf("%.0f %.2f\n", writes / seconds, double(std::clock() - cpu_before) * 1e6 / CLOCKS_PER_SEC / writes);
        if (done == 0 || failed > done / 1000) throw std::runtime_error("more than 0.1% of the writes have failed");
    }

    template <class Storage> void run_groups(Storage storage) const {
        std::vector<Node> nodes;
        std::vector<Member> members;
        for (uint64_t id = 1; id <= 3; ++id) {
            nodes.emplace_back(options(id).set("peers", local.list(3)), storage);
            members.push_back({id, id, RAFTYARD_MEMBER_VOTER});
        }
        Queue queue;
        // The leader comes last, so that its first election succeeds.
        for (uint64_t turn = 1; turn <= 3; ++turn) {
            for (uint64_t number = 0, pending = 0; number < groups || pending > 0; pending -= queue.poll()) {
                for (; number < groups && pending < IN_FLIGHT; ++number, ++pending) {
                    const Node &node = nodes[(number + turn) % 3];
                    node.group(number + 1).create(members, number % 3 + 1, queue.then(&Result::check));
                }
            }
        }
        auto write = [&](uint64_t number, auto reply) {
            return nodes[number % 3].group(number + 1).propose(VALUE, std::move(reply));
        };
        for (uint64_t number = 0; number < groups; ++number) wait_until([&] { return write(number, Wait{}).ok(); });
        measure(write);
    }

    void run_cluster() const {
        std::vector<std::string> keys;
        for (uint64_t number = 0; number < groups; ++number) keys.push_back(std::to_string(10'000'000 + number));
        std::vector<Cluster> nodes;
        for (uint64_t id = 1; id <= 3; ++id) {
            Options settings = options(id);
            settings.set("initial_nodes", local.list(3)).set("merge_bytes", "0");
            for (uint64_t number = 1; number < groups; ++number) settings.add_split(keys[number]);
            nodes.emplace_back(settings, std::make_shared<RecordStore>());
        }
        std::vector<const Cluster *> leaders;
        wait_until([&] {
            Result status = nodes[0].status();
            leaders.clear();
            for (auto *partition : std::span(status->cluster->partitions, status->cluster->partition_count)) {
                if (partition->is_measured && partition->leader != 0) leaders.push_back(&nodes[partition->leader - 1]);
            }
            return status->cluster->is_settled && leaders.size() == groups;
        });
        measure([&](uint64_t number, auto reply) { leaders[number]->propose(keys[number], VALUE, std::move(reply)); });
    }
};

} // namespace

int main(int argc, char **argv) try {
    const std::invalid_argument usage("usage: bench engine|store|cluster GROUPS SECONDS DIRECTORY");
    if (argc != 5) throw usage;
    auto groups = parse_number<uint32_t>(argv[2], "GROUPS"), seconds = parse_number<uint32_t>(argv[3], "SECONDS");
    if (groups == 0 || seconds == 0) throw std::invalid_argument("GROUPS and SECONDS must be above 0");
    std::filesystem::create_directories(argv[4]);
    Benchmark benchmark{groups, std::chrono::seconds(seconds), LocalNodes(argv[4])};
    std::string_view path = argv[1];
    if (path == "engine") benchmark.run_groups([](uint64_t) { return std::make_unique<NullEngine>(); });
    else if (path == "store") benchmark.run_groups(std::make_shared<NullStore>());
    else if (path == "cluster") benchmark.run_cluster();
    else throw usage;
} catch (const std::exception &error) {
    std::fprintf(stderr, "error: %s\n", error.what());
    return 1;
}
