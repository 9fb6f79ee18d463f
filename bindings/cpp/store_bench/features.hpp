// Times each feature twice with the same data: through a `Cluster` with default settings, and on bare RocksDB.
// The programs for the Rust store and for Pebble have the same subjects, and print the same names.
#pragma once

#include "targets.hpp"

#include <fcntl.h>

namespace store_bench::features {

constexpr uint64_t MIB = 1 << 20;
// The number of requests between two checks of the time.
constexpr uint64_t STEP_REQUESTS = 16 * BATCH_WRITES;
constexpr size_t SHORT_SCAN_PAIRS = 50;
constexpr uint64_t BACKUP_PARTITIONS = 10'000;

// Returns two outputs of SplitMix64. That function is a bijection, so different numbers have different keys.
inline std::string key(uint64_t number) {
    auto mix = [](uint64_t index) {
        uint64_t word = (index + 1) * 0x9e3779b97f4a7c15;
        word = (word ^ (word >> 30)) * 0xbf58476d1ce4e5b9;
        word = (word ^ (word >> 27)) * 0x94d049bb133111eb;
        return word ^ (word >> 31);
    };

    uint64_t words[] = {mix(2 * number), mix(2 * number + 1)};
    return {reinterpret_cast<const char *>(words), KEY_BYTES};
}

inline void print_seconds(const std::string &name, Clock::time_point start) { print(name, seconds_since(start), 4); }

inline void print_mib_per_second(const std::string &name, uint64_t size, double seconds) {
    print(name + "_mib_per_s", double(size) / MIB / seconds, 0);
}

// Passes consecutive numbers to `run`, as the first number and a count, and prints the numbers per second.
void print_rate(const std::string &name, const Settings &settings, uint64_t step, auto run) {
    uint64_t first = 0;
    Rate rate = rate_of(settings, [&] {
        run(first, step);
        first += step;
        return step;
    });

    print(name + "_per_s", rate.per_second, 0);
}

inline void expect_pairs(uint64_t found, uint64_t expected) {
    if (found == expected) return;
    throw std::runtime_error("a scan found " + std::to_string(found) + " pairs instead of " + std::to_string(expected));
}

// Writes new scattered keys to a new target, and returns the seconds that the writes took.
double fill(const auto &target, uint64_t count, uint64_t value_bytes) {
    Values values(WINDOW_BYTES / value_bytes);
    for (auto &value : values) value = random_value(value_bytes);
    target.wait_until_settled();

    auto start = Clock::now();
    target.put(count, key, values);
    return seconds_since(start);
}

template <class Target> void large_values(const Settings &settings, const std::string &name, uint64_t value_bytes) {
    LocalNodes local(settings.directory);
    Target target(local);
    uint64_t count = (settings.pairs() * PAIR_BYTES + value_bytes - 1) / value_bytes;

    print_mib_per_second(Target::PREFIX + "put_" + name, count * value_bytes, fill(target, count, value_bytes));

    auto start = Clock::now();
    target.get(count, key, value_bytes);
    print_mib_per_second(Target::PREFIX + "get_" + name, count * value_bytes, seconds_since(start));

    target.stop();
}

template <class Target> void hot_key(const Settings &settings) {
    LocalNodes local(settings.directory);
    Target target(local);
    target.wait_until_settled();

    Keys hot = [](uint64_t) { return key(0); };
    Values values{random_value(SMALL_VALUE_BYTES)};

    print_rate(Target::PREFIX + "put_hot", settings, STEP_REQUESTS,
               [&](uint64_t, uint64_t count) { target.put(count, hot, values); });
    print_rate(Target::PREFIX + "get_hot", settings, STEP_REQUESTS,
               [&](uint64_t, uint64_t count) { target.get(count, hot, SMALL_VALUE_BYTES); });

    target.stop();
}

template <class Target> void delete_range(const Target &target, const std::string &name, const Range &range) {
    auto start = Clock::now();
    target.erase(range);
    print_seconds(Target::PREFIX + "delete_" + name + "_s", start);

    expect_pairs(target.count_pairs(range), 0);
}

// The restart empties RocksDB's cache. The files stay in the page cache.
template <class Target> void stored_pairs(const Settings &settings) {
    LocalNodes local(settings.directory);
    uint64_t pairs = settings.pairs();
    {
        Target target(local);
        fill(target, pairs, LARGE_VALUE_BYTES);
        target.stop();
    }

    auto start = Clock::now();
    Target target(local);
    target.get(1, key, LARGE_VALUE_BYTES);
    print_seconds(Target::PREFIX + "startup_s", start);

    print_rate(Target::PREFIX + "get_cold", settings, STEP_REQUESTS, [&](uint64_t first, uint64_t count) {
        target.get(count, [&](uint64_t index) { return key((first + index) % pairs); }, LARGE_VALUE_BYTES);
    });
    print_rate(Target::PREFIX + "scan_short", settings, 1,
               [&](uint64_t number, uint64_t) { target.count_pairs({key(number), std::nullopt}, SHORT_SCAN_PAIRS); });

    start = Clock::now();
    expect_pairs(target.count_pairs({}), pairs);
    print_mib_per_second(Target::PREFIX + "scan_all", pairs * PAIR_BYTES, seconds_since(start));

    // The small range is within one partition, and the large range has half of the keys.
    delete_range(target, "small", {"\x10\0"sv, "\x10\x10"sv});
    delete_range(target, "large", {"\x41\0"sv, "\xc1\0"sv});

    target.stop();
}

// Prints the figures of a node with the prefix `node_`, and those of bare RocksDB with the prefix `engine_`.
inline void measure(const Settings &settings) {
    for (auto [name, value_bytes] : {std::pair("64k", MIB / 16), std::pair("1m", MIB)}) {
        large_values<EngineTarget>(settings, name, value_bytes);
        large_values<NodeTarget>(settings, name, value_bytes);
    }

    hot_key<EngineTarget>(settings);
    hot_key<NodeTarget>(settings);

    stored_pairs<EngineTarget>(settings);
    stored_pairs<NodeTarget>(settings);
}

inline void copy_durably(const std::string &from, const std::string &to) {
    std::filesystem::copy_file(from, to);

    int file = open(to.c_str(), O_WRONLY | O_CLOEXEC);
    if (file < 0 || fsync(file) != 0 || close(file) != 0) throw_errno("cannot fsync " + to);
}

// Backs up, restarts and restores many partitions. The baseline is a durable copy of the backup's file.
inline void backup(const Settings &settings) {
    LocalNodes source_files(settings.directory);
    LocalNodes target_files(settings.directory);
    std::string file = source_files.directory(2);

    std::optional<NodeTarget> source(std::in_place, source_files, BACKUP_PARTITIONS);
    fill(*source, settings.pairs(), LARGE_VALUE_BYTES);

    auto start = Clock::now();
    source->cluster.backup(file);
    print_seconds("backup_s", start);
    source->stop();
    source.reset();

    start = Clock::now();
    copy_durably(file, file + "-copy");
    print_seconds("backup_copy_s", start);

    start = Clock::now();
    source.emplace(source_files, BACKUP_PARTITIONS).wait_until_settled();
    print_seconds("backup_restart_s", start);
    source->stop();
    source.reset();

    NodeTarget target(target_files);
    target.wait_until_settled();

    start = Clock::now();
    target.cluster.restore(file);
    print_seconds("restore_s", start);

    expect_pairs(target.count_pairs({}), settings.pairs());
    target.stop();
}

} // namespace store_bench::features
