// Finds the size and the middle of a range, without reading all of its tables.
#pragma once

#include "cursor.hpp"

#include <map>

namespace raftyard::rocks::detail {

// RocksDB's estimates are too coarse for a small range, so a range within both limits is measured exactly.
inline constexpr size_t MEASURED_BYTES_MAX = 1 << 20;
inline constexpr size_t MEASURED_PAIRS_MAX = 4096;
inline constexpr int BISECTIONS_MAX = 64;
inline constexpr size_t SAMPLE_BYTES = 16 << 10;

// Estimates the size of the first part of a range. It scans the memtables, because RocksDB's estimate for them is often
// wrong by a factor of four.
class Estimate {
public:
    Estimate(const Database &database, Range range) : database_(database), start_(stored_key(range.start)) {
        rocksdb::ReadOptions options;
        options.read_tier = rocksdb::kMemtableTier;
        Cursor cursor(database, range, options);
        uint64_t offset = 0;
        for (; cursor.advance(); offset += cursor.pair_bytes()) {
            if (offset >= offsets_.size() * SAMPLE_BYTES) offsets_.emplace(cursor.key().ToString(), offset);
        }
        offsets_.emplace(cursor.bounds.end, offset);
    }

    uint64_t before(const std::string &key) const {
        return database_.table_bytes(start_, key) + offsets_.lower_bound(key)->second;
    }

private:
    const Database &database_;
    std::string start_;
    // For a sample of the stored keys, the size of the preceding pairs in the memtables.
    std::map<std::string, uint64_t> offsets_;
};

// Returns a key that is above `low` and at most `high`, which must be above `low`.
inline std::string key_between(const std::string &low, const std::string &high) {
    auto [in_low, in_high] = std::mismatch(low.begin(), low.end(), high.begin(), high.end());
    int below = in_low == low.end() ? -1 : static_cast<unsigned char>(*in_low);
    int above = static_cast<unsigned char>(*in_high);
    return std::string(high.begin(), in_high) + static_cast<char>((below + above + 1) / 2);
}

// Bisects the key space. Both ends move to existing keys, so that long common prefixes and gaps cost no steps.
inline std::string estimate_middle(const Estimate &estimate, Cursor &cursor, std::string low, uint64_t total) {
    auto current = [&] { return cursor.is_valid() ? cursor.key().ToString() : std::string(); };
    cursor.seek_to_last();
    std::string high = current(), best;
    uint64_t best_error = UINT64_MAX, half = total / 2;
    for (int step = 0; step < BISECTIONS_MAX && low < high && best_error > total / 32; ++step) {
        cursor.seek(key_between(low, high));
        std::string key = current();
        uint64_t before = estimate.before(key);
        if (uint64_t error = std::max(before, half) - std::min(before, half); error < best_error) {
            best_error = error;
            best = user_key(key);
        }
        if (before < half) {
            low = key;
        } else {
            cursor.retreat();
            high = current();
        }
    }
    return best;
}

// Throws if the range needs a corrupt block.
inline void read_corrupt_tables(const Database &database, Range range) {
    for (const Table &table : database.corrupt_tables(Bounds(range))) {
        Cursor cursor(database, range, uncached());
        cursor.seek(std::max(table.smallestkey, cursor.bounds.start));
        while (cursor.is_valid() && cursor.key().compare(table.largestkey) < 0) cursor.advance();
    }
}

inline Size measure(const Database &database, Range range) {
    read_corrupt_tables(database, range);

    Cursor cursor(database, range, uncached());
    // Each key, with the offset of the middle of its pair.
    std::vector<std::pair<std::string, uint64_t>> keys;
    uint64_t total = 0;
    while (cursor.advance()) {
        if (total >= MEASURED_BYTES_MAX || keys.size() >= MEASURED_PAIRS_MAX) {
            Estimate estimate(database, range);
            uint64_t size = estimate.before(cursor.bounds.end);
            return {std::max(total, size), estimate_middle(estimate, cursor, keys[0].first, size)};
        }
        keys.emplace_back(cursor.key().ToString(), total + cursor.pair_bytes() / 2);
        total += cursor.pair_bytes();
    }
    for (size_t index = 1; index < keys.size(); ++index) {
        if (keys[index].second >= total / 2) return {total, std::string(user_key(keys[index].first))};
    }
    return {total, {}};
}

} // namespace raftyard::rocks::detail
