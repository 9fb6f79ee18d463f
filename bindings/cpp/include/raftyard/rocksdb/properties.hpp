// Reads the state of RocksDB's memtables and levels.
#pragma once

#include <rocksdb/db.h>

#include <algorithm>

namespace raftyard::rocks::detail {

// The store's own flushes and ingestions leave this many tables between level 0 and a slowdown of the writes.
inline constexpr int LEVEL_ZERO_MARGIN = 4;

inline uint64_t property(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family, const std::string &name) {
    std::string value;
    return db.GetProperty(family, name, &value) ? std::stoull(value) : 0;
}

inline uint64_t memtable_bytes(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
    return property(db, family, rocksdb::DB::Properties::kCurSizeAllMemTables);
}

inline int level_zero_tables(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
    return static_cast<int>(property(db, family, rocksdb::DB::Properties::kNumFilesAtLevelPrefix + "0"));
}

// Returns the size of level 0 and of the level into which it is compacted. One compaction can take all those tables.
inline uint64_t top_level_bytes(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
    rocksdb::ColumnFamilyMetaData tables;
    db.GetColumnFamilyMetaData(family, &tables);
    uint64_t base_level = property(db, family, rocksdb::DB::Properties::kBaseLevel);

    bool has_base_level = base_level > 0 && base_level < tables.levels.size();
    return tables.levels[0].size + (has_base_level ? tables.levels[base_level].size : 0);
}

// Returns how much RocksDB may write before it frees anything: the memtables, and the next compaction that is due. That
// compaction can take its limit from one level, and about as much from the next level.
inline uint64_t backlog_bytes(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
    uint64_t pending = property(db, family, rocksdb::DB::Properties::kEstimatePendingCompactionBytes);
    uint64_t next = pending == 0 ? 0 : 2 * std::min(pending / 2, db.GetOptions(family).max_compaction_bytes);

    return memtable_bytes(db, family) + next;
}

// Whether level 0 is close to stalling the writes, and a compaction will change that.
inline bool is_crowded(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
    rocksdb::Options options = db.GetOptions(family);
    if (options.disable_auto_compactions) return false;

    int tables = level_zero_tables(db, family);
    return tables >= options.level0_file_num_compaction_trigger &&
           tables + LEVEL_ZERO_MARGIN >= options.level0_slowdown_writes_trigger;
}

} // namespace raftyard::rocks::detail
