// Remembers which parts of the tables are hidden by later range deletions. RocksDB's API does not reveal that.
#pragma once

#include "keys.hpp"

#include <rocksdb/listener.h>

#include <algorithm>
#include <deque>
#include <filesystem>
#include <mutex>

namespace raftyard::rocks::detail {

// Returns the first key from `key` on that is in none of the ranges.
inline std::string skip_ranges(const std::vector<Bounds> &ranges, std::string key) {
    auto has_key = [&](const Bounds &range) { return range.start <= key && key < range.end; };
    for (;;) {
        auto range = std::find_if(ranges.begin(), ranges.end(), has_key);
        if (range == ranges.end()) return key;
        key = range->end;
    }
}

inline bool covers(const std::vector<Bounds> &ranges, const Bounds &bounds) {
    return skip_ranges(ranges, bounds.start) >= bounds.end;
}

inline uint64_t file_number(const std::filesystem::path &path) {
    return std::strtoull(path.filename().c_str(), nullptr, 10);
}

// A table's age is its file number, because compactions reset the sequence numbers. A flush or a compaction has chosen
// its input when it takes a number, so no table up to an existing number can contain a later write.
class DeadRanges : public rocksdb::EventListener {
public:
    struct Deletion {
        Bounds bounds;
        // The tables up to this number are older than the deletion.
        uint64_t last_table;
    };
    using Deletions = std::deque<Deletion>;

    // Returns the deleted ranges that overlap `bounds`, and whose pairs are dead in the tables up to `table`.
    static std::vector<Bounds> select(const Deletions &deletions, uint64_t table, const Bounds &bounds) {
        std::vector<Bounds> ranges;
        for (const auto &[deleted, last_table] : deletions) {
            bool overlaps = deleted.start < bounds.end && bounds.start < deleted.end;
            if (overlaps && table <= last_table) ranges.push_back(deleted);
        }
        return ranges;
    }

    // Read this before a write, and pass it to `add` when the write has succeeded.
    uint64_t last_table() const {
        std::lock_guard lock(mutex_);
        return last_table_;
    }

    void add(const Bounds &deleted, uint64_t last_table) {
        std::lock_guard lock(mutex_);
        deletions_.push_back({deleted, last_table});
        if (deletions_.size() > DELETIONS_MAX) deletions_.pop_front();
    }

    bool is_dead(uint64_t table, const Bounds &bounds) const {
        std::lock_guard lock(mutex_);
        return covers(select(deletions_, table, bounds), bounds);
    }

    Deletions list() const {
        std::lock_guard lock(mutex_);
        return deletions_;
    }

    void note_table(const std::string &path) {
        std::lock_guard lock(mutex_);
        last_table_ = std::max(last_table_, file_number(path));
    }

    void OnTableFileCreated(const rocksdb::TableFileCreationInfo &table) override { note_table(table.file_path); }
    void OnExternalFileIngested(rocksdb::DB *, const rocksdb::ExternalFileIngestionInfo &table) override {
        note_table(table.internal_file_path);
    }

private:
    // The pairs under a forgotten deletion count as live, which can cost one needless replacement of a replica.
    static constexpr size_t DELETIONS_MAX = 4096;

    mutable std::mutex mutex_;
    Deletions deletions_;
    uint64_t last_table_ = 0;
};

} // namespace raftyard::rocks::detail
