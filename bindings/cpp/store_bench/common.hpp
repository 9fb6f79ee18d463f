// The settings, the data and the timers that the subjects share.
#pragma once

#include "../example/system.hpp"

#include <raftyard/rocksdb.hpp>

#include <ctime>
#include <random>

namespace store_bench {

using namespace raftyard;
using namespace std::literals;
using rocks::detail::check;
using Clock = std::chrono::steady_clock;

constexpr uint64_t KEY_BYTES = 16;
constexpr uint64_t LARGE_VALUE_BYTES = 1024;
constexpr uint64_t SMALL_VALUE_BYTES = 128;
constexpr uint64_t PAIR_BYTES = KEY_BYTES + LARGE_VALUE_BYTES;
constexpr uint64_t BATCH_WRITES = 1024;

struct Settings {
    uint64_t pairs() const { return (mib << 20) / PAIR_BYTES; }

    std::string directory;
    uint64_t mib = 256;
    uint64_t seconds = 2;
};

inline void print(const std::string &name, double value, int decimals = 2) {
    std::printf("%s %.*f\n", name.c_str(), decimals, value);
}

inline double seconds_since(Clock::time_point start) {
    return std::chrono::duration<double>(Clock::now() - start).count();
}

struct Rate {
    double per_second;
    // The CPU time of all threads per operation, including the client and the kernel.
    double cpu_us;
};

// Repeats `step`, which returns its number of operations.
inline Rate rate_of(const Settings &settings, const std::function<uint64_t()> &step) {
    auto start = Clock::now();
    std::clock_t cpu_start = std::clock();

    double count = 0;
    while (seconds_since(start) < double(settings.seconds)) count += double(step());

    double cpu_seconds = double(std::clock() - cpu_start) / CLOCKS_PER_SEC;
    return {count / seconds_since(start), cpu_seconds * 1e6 / count};
}

inline std::string random_value(size_t size) {
    static std::mt19937_64 random;
    std::string value(size, '\0');
    for (size_t offset = 0; offset < size; offset += sizeof(uint64_t)) {
        uint64_t word = random();
        std::memcpy(&value[offset], &word, sizeof word);
    }
    return value;
}

inline std::shared_ptr<rocks::Store> open_store(const std::string &directory) {
    auto put = [](const Request &command, rocks::Transaction &transaction) {
        transaction.put(command.key, command.data);
        return "";
    };
    auto get = [](const Request &query, const rocks::View &view) { return view.get(query.key).value_or(""); };
    return std::make_shared<rocks::Store>(directory, put, get);
}

// Opens bare RocksDB with its default options.
inline std::unique_ptr<rocksdb::DB> open_engine(const std::string &directory) {
    rocksdb::Options options;
    options.create_if_missing = true;

    rocks::detail::OpenedDatabase opened{};
    check(rocksdb::DB::Open(options, directory, &opened));
    return std::unique_ptr<rocksdb::DB>(std::move(opened));
}

} // namespace store_bench
