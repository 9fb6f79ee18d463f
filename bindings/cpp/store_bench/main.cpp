// Measures the RocksDB store with its default options. Prints lines of a name and a value.
//
// The other files are headers, so that the store is compiled only once.
#include "common.hpp"
#include "features.hpp"

#include <malloc.h>

#include <algorithm>
#include <cmath>
#include <fstream>
#include <iostream>

namespace {

using namespace store_bench;

constexpr char USAGE[] =
    "usage: store-bench --dir DIR [--mib 256] [--seconds 2] [transfer|measure|space|throughput|features|backup]...";
constexpr uint64_t THROUGHPUT_KEYS = 1'000'000;
constexpr size_t CHUNK_BYTES = 256 << 10;
const Range PARTITION{"p", "q"};

double read_counter(const std::string &path, const std::string &name) {
    std::ifstream file(path);
    for (std::string word; file >> word;) {
        if (word == name && file >> word) return std::stod(word);
    }
    throw std::runtime_error(path + " has no counter " + name);
}

// Returns the peak of the memory that `work` adds to the process.
double additional_mib(const std::function<void()> &work) {
    malloc_trim(0);
    if (!(std::ofstream("/proc/self/clear_refs") << "5" << std::flush)) throw_errno("cannot reset the peak memory");

    double before = read_counter("/proc/self/status", "VmRSS:");
    work();
    return (read_counter("/proc/self/status", "VmHWM:") - before) / 1024;
}

// Consecutive numbers visit `count` keys in a scattered order.
std::string key(char prefix, uint64_t number, uint64_t count) {
    return prefix + std::to_string(100'000'000'000'000 + number * 2'654'435'761 % count);
}

Records position() {
    static const raftyard_record record{bytes("position"), bytes("1"), false};
    return {&record, 1, nullptr};
}

void fill(rocks::Store &store, char prefix, uint64_t pairs) {
    for (uint64_t number = 0; number < pairs;) {
        auto batch = store.begin();
        for (uint64_t end = std::min(pairs, number + BATCH_WRITES); number < end; ++number) {
            batch->apply({key(prefix, number, pairs), random_value(LARGE_VALUE_BYTES), {}});
        }
        batch->commit(position());
    }
}

// Returns a store with one full partition, whose background work has ended.
std::shared_ptr<rocks::Store> open_full_store(const std::string &directory, const Settings &settings) {
    auto store = open_store(directory);
    fill(*store, 'p', settings.pairs());
    store->sync();

    for (std::string name : {"num-immutable-mem-table", "compaction-pending", "num-running-compactions"}) {
        uint64_t count = 0;
        while (store->db().GetIntProperty("rocksdb." + name, &count) && count > 0) std::this_thread::sleep_for(50ms);
    }
    return store;
}

void save(Source &source, const std::string &path) {
    std::unique_ptr<rocksdb::WritableFile> file;
    check(rocksdb::Env::Default()->NewWritableFile(path, &file, {}));

    for (;;) {
        Chunk chunk = source.next(CHUNK_BYTES);
        auto *data = std::get_if<std::string>(&chunk);
        if (data && data->empty()) break;
        if (data) check(file->Append(*data));
    }

    // The fsyncs of the installation must not pay for this file.
    check(file->Sync());
}

void install(rocks::Store &store, const std::string &path) {
    auto start = Clock::now();
    auto sink = store.restore(PARTITION);
    std::string chunk(CHUNK_BYTES, '\0');
    for (std::ifstream file(path); file.read(chunk.data(), CHUNK_BYTES).gcount() > 0;) {
        sink->write({chunk.data(), static_cast<size_t>(file.gcount())});
    }

    // Another partition writes just before the final step.
    fill(store, 'x', BATCH_WRITES);
    auto final_step = Clock::now();
    sink->finish({{}, nullptr, PARTITION, position(), {}});
    sink.reset();

    print("finish_ms", seconds_since(final_step) * 1000);
    print("install_s", seconds_since(start));
}

void transfer(const Settings &settings) {
    LocalNodes local(settings.directory);
    auto store = open_full_store(local.directory(1), settings);
    std::string stream = local.directory(2);
    print("send_mib", additional_mib([&] { save(*store->snapshot(PARTITION), stream); }));

    fill(*store, 'x', settings.pairs() / 16);
    print("install_mib", additional_mib([&] { install(*store, stream); }));
}

void measure(const Settings &settings) {
    LocalNodes local(settings.directory);
    auto store = open_full_store(local.directory(1), settings);
    auto bytes_read = [] { return read_counter("/proc/thread-self/io", "rchar:"); };

    double before = bytes_read();
    double estimate = double(store->measure(PARTITION).bytes);
    double truth = double(settings.pairs() * PAIR_BYTES);
    print("measure_read_percent", (bytes_read() - before) / truth * 100);
    print("measure_error_percent", std::abs(estimate - truth) / truth * 100);
}

void space(const Settings &settings) {
    LocalNodes local(settings.directory);
    auto store = open_full_store(local.directory(1), settings);
    double before = double(directory_bytes(local.directory(1)));
    auto freed_percent = [&] { return 100 - double(directory_bytes(local.directory(1))) / before * 100; };

    auto start = Clock::now();
    auto batch = store->begin();
    batch->clear(PARTITION);
    batch->commit(position());

    while (freed_percent() < 80 && seconds_since(start) < 60) std::this_thread::sleep_for(100ms);
    print("freed_percent", freed_percent());
    print("freed_s", seconds_since(start));
}

Rate engine_rate(const Settings &settings) {
    LocalNodes local(settings.directory);
    auto db = open_engine(local.directory(1));

    uint64_t number = 0;
    return rate_of(settings, [&] {
        rocksdb::WriteBatch batch;
        while (batch.Count() < BATCH_WRITES) {
            check(batch.Put(key('p', number++, THROUGHPUT_KEYS), random_value(SMALL_VALUE_BYTES)));
        }
        check(db->Write({}, &batch));
        check(db->SyncWAL());
        return BATCH_WRITES;
    });
}

Rate node_rate(const Settings &settings) {
    LocalNodes local(settings.directory);
    Options options(1, local.directory(1) + "/log");
    options.set("listen", local.address(1)).set("initial_nodes", local.list(1)).set("replicas", "1");
    Cluster cluster(options, open_store(local.directory(1) + "/data"));
    cluster.propose_exactly_once("ready", "");

    Queue queue;
    uint64_t number = 0;
    uint64_t completed = BATCH_WRITES;
    return rate_of(settings, [&] {
        for (; completed > 0; --completed) {
            std::string value = random_value(SMALL_VALUE_BYTES);
            cluster.propose(key('p', number++, THROUGHPUT_KEYS), value, queue.then(&Result::check));
        }
        completed = queue.poll();
        return completed;
    });
}

double median(std::vector<Rate> rates, double Rate::*field) {
    std::ranges::sort(rates, {}, field);
    return rates[rates.size() / 2].*field;
}

void throughput(const Settings &settings) {
    std::vector<Rate> engine;
    std::vector<Rate> node;
    for (int round = 0; round < 3; ++round) {
        engine.push_back(engine_rate(settings));
        node.push_back(node_rate(settings));
    }

    print("engine_per_s", median(engine, &Rate::per_second));
    print("node_per_s", median(node, &Rate::per_second));
    print("throughput_ratio", median(node, &Rate::per_second) / median(engine, &Rate::per_second));
    print("engine_cpu_us", median(engine, &Rate::cpu_us));
    print("node_cpu_us", median(node, &Rate::cpu_us));
}

const std::map<std::string, void (*)(const Settings &)> MEASUREMENTS{
    {"transfer", transfer},     {"measure", measure},            {"space", space},
    {"throughput", throughput}, {"features", features::measure}, {"backup", features::backup}};

} // namespace

int main(int argc, char **argv) try {
    Settings settings;
    std::vector<std::string> names;
    for (int index = 1; index < argc; ++index) {
        std::string word = argv[index];
        bool has_value = index + 1 < argc;

        if (MEASUREMENTS.contains(word)) names.push_back(word);
        else if (word == "--dir" && has_value) settings.directory = argv[++index];
        else if (word == "--mib" && has_value) settings.mib = parse_number<uint16_t>(argv[++index], word);
        else if (word == "--seconds" && has_value) settings.seconds = parse_number<uint16_t>(argv[++index], word);
        else throw std::invalid_argument(USAGE);
    }

    if (settings.directory.empty()) throw std::invalid_argument(USAGE);
    if (settings.mib == 0 || settings.seconds == 0) throw std::invalid_argument("--mib and --seconds must be above 0");
    if (names.empty()) names = {"transfer", "measure", "space", "throughput"};

    std::filesystem::create_directories(settings.directory);
    for (const auto &name : names) {
        std::cerr << "running " << name << '\n';
        MEASUREMENTS.at(name)(settings);
    }
} catch (const std::exception &error) {
    std::cerr << "error: " << error.what() << '\n';
    return 1;
}
