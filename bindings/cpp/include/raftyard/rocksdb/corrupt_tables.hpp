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

// The largest key of an ingested table is the exclusive end of its range deletion.
inline bool is_ingested(rocksdb::DB &db, const Table &table) {
    rocksdb::Range range(table.smallestkey, table.largestkey);
    rocksdb::TablePropertiesCollection all;
    db.GetPropertiesOfTablesInRange(db.DefaultColumnFamily(), &range, 1, &all).PermitUncheckedError();

    auto found = all.find(table.db_path + table.name);
    if (found == all.end()) return false;
    return found->second->user_collected_properties.count("rocksdb.external_sst_file.version") > 0;
}

inline Bounds bounds_of(rocksdb::DB &db, const Table &table) {
    bool includes_largest = table.largestkey != DATA_END && !is_ingested(db, table);
    return {table.smallestkey, includes_largest ? table.largestkey + '\0' : table.largestkey};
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
        return found;
    }

    // RocksDB rejects all writes once a compaction has found corruption, including the writes that quarantine and
    // remove the replica. A failed compaction changes nothing, and RocksDB repeats it after a second. The
    // rejection is needed only during a write stall, which might never end.
    void OnBackgroundError(rocksdb::BackgroundErrorReason reason, rocksdb::Status *error) override {
        if (reason != rocksdb::BackgroundErrorReason::kCompaction || !error->IsCorruption() || !note(*error)) return;
        if (stalled_families_ <= 0) *error = {};
    }

    void OnStallConditionsChanged(const rocksdb::WriteStallInfo &stall) override {
        if (stall.condition.prev == rocksdb::WriteStallCondition::kNormal) ++stalled_families_;
        if (stall.condition.cur == rocksdb::WriteStallCondition::kNormal) --stalled_families_;
    }

private:
    const Markers markers_;
    std::atomic<int> stalled_families_{0};

    std::mutex mutex_;
    // The names of the tables' files, without their extension.
    std::set<std::string> names_;
};

} // namespace raftyard::rocks::detail
