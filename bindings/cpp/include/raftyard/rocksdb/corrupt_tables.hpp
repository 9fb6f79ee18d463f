// Remembers the tables that are corrupt, and keeps the database writable while the cluster replaces their replicas.
#pragma once

#include "errors.hpp"
#include "keys.hpp"
#include "markers.hpp"

#include <rocksdb/db.h>
#include <rocksdb/listener.h>

#include <algorithm>
#include <atomic>
#include <filesystem>
#include <mutex>
#include <set>

namespace raftyard::rocks::detail {

using Table = rocksdb::LiveFileMetaData;

// RocksDB repeats a failed compaction after one second.
inline constexpr size_t FAILED_COMPACTIONS_MAX = 300;

inline std::vector<Table> data_tables(rocksdb::DB &db) {
    std::vector<Table> tables;
    db.GetLiveFilesMetaData(&tables);

    auto has_records = [](const Table &table) { return table.column_family_name != rocksdb::kDefaultColumnFamilyName; };
    tables.erase(std::remove_if(tables.begin(), tables.end(), has_records), tables.end());
    return tables;
}

inline bool overlaps(const Table &table, const Bounds &bounds) {
    return table.smallestkey < bounds.end && table.largestkey >= bounds.start;
}

class CorruptTables : public rocksdb::EventListener {
public:
    // The markers outlast a restart between the quarantine of a replica and its removal.
    explicit CorruptTables(Markers markers) : markers_(std::move(markers)) {
        for (const auto &name : markers_.list()) names_.insert(name);
    }

    // Remembers the table that a failure names. Returns false if it names none.
    bool note(const rocksdb::Status &failure) {
        std::optional<std::string> number = table_number(failure);
        if (!number) return false;

        std::lock_guard lock(mutex_);
        if (names_.insert(*number).second) markers_.add(*number).PermitUncheckedError();
        return true;
    }

    // Returns the corrupt tables that overlap `bounds`, and forgets the tables that no longer exist.
    std::vector<Table> within(rocksdb::DB &db, const Bounds &bounds) {
        std::lock_guard lock(mutex_);
        if (names_.empty()) return {};

        std::vector<Table> tables;
        db.GetLiveFilesMetaData(&tables);

        std::vector<Table> found;
        std::set<std::string> obsolete = names_;
        for (const Table &table : tables) {
            bool is_noted = obsolete.erase(std::filesystem::path(table.name).stem()) > 0;
            bool has_data = table.column_family_name == rocksdb::kDefaultColumnFamilyName;
            if (is_noted && has_data && overlaps(table, bounds)) found.push_back(table);
        }

        for (const auto &name : obsolete) {
            names_.erase(name);
            markers_.remove(name).PermitUncheckedError();
        }
        if (names_.empty()) failed_compactions_ = 0;
        return found;
    }

    // RocksDB rejects all writes once a compaction has found corruption, including the writes that quarantine and
    // remove the replica. A failed compaction changes nothing, so the rejection can wait for a while. It cannot wait
    // during a write stall, which might never end.
    void OnBackgroundError(rocksdb::BackgroundErrorReason reason, rocksdb::Status *error) override {
        if (reason != rocksdb::BackgroundErrorReason::kCompaction || !error->IsCorruption() || !note(*error)) return;
        if (++failed_compactions_ <= FAILED_COMPACTIONS_MAX && stalled_families_ <= 0) *error = {};
    }

    void OnStallConditionsChanged(const rocksdb::WriteStallInfo &stall) override {
        if (stall.condition.prev == rocksdb::WriteStallCondition::kNormal) ++stalled_families_;
        if (stall.condition.cur == rocksdb::WriteStallCondition::kNormal) --stalled_families_;
    }

private:
    const Markers markers_;
    std::atomic<size_t> failed_compactions_{0};
    std::atomic<int> stalled_families_{0};

    std::mutex mutex_;
    // The names of the tables' files, without their extension.
    std::set<std::string> names_;
};

} // namespace raftyard::rocks::detail
