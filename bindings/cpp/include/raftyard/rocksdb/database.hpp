// Opens RocksDB with the options that the storage contract needs. docs/internals/rocksdb.md describes the layout.
#pragma once

#include "../partition_store.hpp"

#include <rocksdb/db.h>
#include <rocksdb/file_system.h>
#include <rocksdb/table.h>
#include <rocksdb/table_properties.h>

#include <algorithm>
#include <filesystem>

namespace raftyard::rocks::detail {

// The version of the database's layout and of its snapshots.
inline constexpr char LAYOUT_VERSION[] = "1";
// This key is in the column family of the records. The key of a record is never empty.
inline constexpr char VERSION_KEY[] = "";
inline constexpr char RECORDS_FAMILY[] = "raftyard-records";
// A range deletion needs an end, so all of the application's keys get a prefix that has a successor.
inline constexpr char DATA_PREFIX[] = "d";
inline constexpr char DATA_END[] = "e";

inline void check(const rocksdb::Status &status) {
    if (!status.ok()) throw Error(RAFTYARD_STORAGE, "RocksDB: " + status.ToString());
}

inline bool is_found(const rocksdb::Status &status) {
    if (!status.IsNotFound()) check(status);
    return status.ok();
}

inline std::string stored_key(std::string_view key) { return std::string(DATA_PREFIX).append(key); }
inline std::string_view user_key(rocksdb::Slice stored) { return stored.ToStringView().substr(1); }

// A range of stored keys.
struct Bounds {
    explicit Bounds(Range range) : start(stored_key(range.start)), end(range.end ? stored_key(*range.end) : DATA_END) {}
    std::string start, end;
};

// Fsyncs RocksDB's log file before it starts the next one. A power failure could otherwise cut the older file at the
// end of a batch, and RocksDB would replay the newer file without noticing the gap.
class OrderedLogs : public rocksdb::FileSystemWrapper {
public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardOrderedLogs"; }

    rocksdb::IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                      std::unique_ptr<rocksdb::FSWritableFile> *file,
                                      rocksdb::IODebugContext *debug) override {
        bool is_log = std::filesystem::path(path).extension() == ".log";
        if (is_log && !current_log_.empty()) {
            std::unique_ptr<rocksdb::FSWritableFile> previous;
            auto status = target()->ReopenWritableFile(current_log_, options, &previous, debug);
            if (status.ok()) status = previous->Fsync({}, debug);
            if (!status.ok()) return status;
        }
        auto status = target()->NewWritableFile(path, options, file, debug);
        if (is_log && status.ok()) current_log_ = path;
        return status;
    }

private:
    // RocksDB creates one log file at a time, and blocks its writers meanwhile.
    std::string current_log_;
};

// If the fsync of the manifest fails, an ingestion deletes its tables although the manifest may list them, and the
// database never opens again. This class leaves those tables to RocksDB's periodic search for obsolete files.
class KeepIngestedTables : public rocksdb::FileSystemWrapper {
public:
    // Marks the thread that ingests.
    struct Scope {
        Scope() { is_ingesting_ = true; }
        ~Scope() { is_ingesting_ = false; }
    };

    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardKeepIngestedTables"; }

    rocksdb::IOStatus DeleteFile(const std::string &path, const rocksdb::IOOptions &options,
                                 rocksdb::IODebugContext *debug) override {
        if (is_ingesting_ && std::filesystem::path(path).extension() == ".sst") return {};
        return target()->DeleteFile(path, options, debug);
    }

private:
    static inline thread_local bool is_ingesting_ = false;
};

// Makes RocksDB compact each table that has a range deletion, so that a partition that has left frees its disk space.
class CompactRangeDeletions : public rocksdb::TablePropertiesCollectorFactory {
    static constexpr char NAME[] = "RaftyardCompactRangeDeletions";

    struct Collector : rocksdb::TablePropertiesCollector {
        rocksdb::Status AddUserKey(const rocksdb::Slice &, const rocksdb::Slice &, rocksdb::EntryType type,
                                   rocksdb::SequenceNumber, uint64_t) override {
            has_deletion |= type == rocksdb::kEntryRangeDeletion;
            return {};
        }
        rocksdb::Status Finish(rocksdb::UserCollectedProperties *) override { return {}; }
        rocksdb::UserCollectedProperties GetReadableProperties() const override { return {}; }
        bool NeedCompact() const override { return has_deletion; }
        const char *Name() const override { return NAME; }
        bool has_deletion = false;
    };

    rocksdb::TablePropertiesCollector *CreateTablePropertiesCollector(Context) override { return new Collector; }
    const char *Name() const override { return NAME; }
};

class Database {
public:
    Database(const std::string &directory, rocksdb::Options options) {
        reject_unsafe(options);
        auto files = std::make_shared<KeepIngestedTables>(options.env->GetFileSystem());
        env_ = rocksdb::NewCompositeEnv(std::make_shared<OrderedLogs>(files));
        options.env = env_.get();
        options.create_if_missing = options.create_missing_column_families = true;
        options.table_properties_collector_factories.push_back(std::make_shared<CompactRangeDeletions>());
        // Writing back in small steps keeps each fsync short, including those of a Raft log on the same disk.
        if (options.bytes_per_sync == 0) options.bytes_per_sync = 1 << 20;
        if (options.wal_bytes_per_sync == 0) options.wal_bytes_per_sync = 1 << 20;
        // The records fill their memtable slowly, and would otherwise keep many log files alive.
        if (options.max_total_wal_size == 0) options.max_total_wal_size = 4 * options.write_buffer_size;
        create_durably(directory + "/db");
        open(directory + "/db", options);
        check_version(directory);
    }

    rocksdb::DB *operator->() const { return db_.get(); }
    rocksdb::DB *get() const { return db_.get(); }
    rocksdb::ColumnFamilyHandle *data() const { return data_.get(); }
    rocksdb::ColumnFamilyHandle *records() const { return records_.get(); }

    // Estimates the size in the tables, without reading any pairs.
    uint64_t table_bytes(rocksdb::Slice start, rocksdb::Slice end) const {
        rocksdb::Range range(start, end);
        uint64_t size = 0;
        check(db_->GetApproximateSizes(rocksdb::SizeApproximationOptions(), data(), &range, 1, &size));
        return size;
    }

    // Whether deleting the range frees enough space to justify a flush or a compaction.
    bool is_worth_reclaiming(const Bounds &bounds) const { return table_bytes(bounds.start, bounds.end) >= 1 << 20; }

private:
    static void reject_unsafe(const rocksdb::Options &options) {
        const auto &tables = options.table_factory;
        const std::pair<const char *, bool> changes[] = {
            {"env", options.env == nullptr},
            // The other kinds of table have no range deletions.
            {"table_factory", !tables || !tables->IsInstanceOf(rocksdb::TableFactory::kBlockBasedTableName())},
            // RocksDB's estimates omit blobs, so a partition would grow far beyond `split_bytes`.
            {"enable_blob_files", options.enable_blob_files},
            // If that directory changes or is not mounted, RocksDB silently opens without the synced batches.
            {"wal_dir", !options.wal_dir.empty()},
            {"comparator", options.comparator != rocksdb::BytewiseComparator()},
            {"prefix_extractor", options.prefix_extractor != nullptr},
            // RocksDB shares these hints between pairs and range deletions, which corrupts the memtable.
            {"memtable_insert_with_hint_prefix_extractor", bool(options.memtable_insert_with_hint_prefix_extractor)},
            {"compaction_filter", options.compaction_filter != nullptr},
            {"compaction_filter_factory", options.compaction_filter_factory != nullptr},
            {"compaction_style", options.compaction_style != rocksdb::kCompactionStyleLevel},
            {"inplace_update_support", options.inplace_update_support},
            {"row_cache", options.row_cache != nullptr},
            {"unordered_write", options.unordered_write},
            {"allow_mmap_writes", options.allow_mmap_writes},
            {"manual_wal_flush", options.manual_wal_flush},
            {"recycle_log_file_num", options.recycle_log_file_num != 0},
            {"wal_recovery_mode", options.wal_recovery_mode != rocksdb::WALRecoveryMode::kPointInTimeRecovery},
            {"avoid_flush_during_recovery", options.avoid_flush_during_recovery},
            {"best_efforts_recovery", options.best_efforts_recovery},
            {"paranoid_checks", !options.paranoid_checks},
        };
        for (auto [name, is_changed] : changes) {
            if (!is_changed) continue;
            throw Error(RAFTYARD_INVALID_OPTION, std::string("the RocksDB option ") + name +
                                                     " can break the storage contract; leave it at its default");
        }
    }

    void create_durably(const std::filesystem::path &directory) {
        if (env_->FileExists(directory).ok()) return;
        create_durably(directory.parent_path());
        check(env_->CreateDirIfMissing(directory));
        std::unique_ptr<rocksdb::Directory> parent;
        check(env_->NewDirectory(directory.parent_path(), &parent));
        check(parent->Fsync());
    }

    void open(const std::string &path, const rocksdb::Options &options) {
        rocksdb::ColumnFamilyOptions for_records;
        for_records.write_buffer_size = 16 << 20;
        std::vector<rocksdb::ColumnFamilyDescriptor> families{{"default", options}, {RECORDS_FAMILY, for_records}};
        std::vector<rocksdb::ColumnFamilyHandle *> handles;
        // A new column family would prevent the owner of an unrelated database from opening it.
        std::vector<std::string> names;
        rocksdb::DB *db = nullptr;
        if (rocksdb::DB::ListColumnFamilies(options, path, &names).ok() && names.size() == 1) {
            check(rocksdb::DB::OpenForReadOnly(options, path, &db));
            if (std::unique_ptr<rocksdb::DB>(db)->GetLatestSequenceNumber() > 0) {
                throw Error(RAFTYARD_WRONG_DATA, path + " has another program's database; choose another directory");
            }
        }
        auto status = rocksdb::DB::Open(options, path, families, &handles, &db);
        if (status.IsIOError() && status.ToString().find("/LOCK") != std::string::npos) {
            throw Error(RAFTYARD_IN_USE, "cannot lock the database (" + status.ToString() +
                                             "); stop the node that uses it, or choose another directory");
        }
        check(status);
        db_.reset(db);
        data_.reset(handles[0]);
        records_.reset(handles[1]);
    }

    void check_version(const std::string &directory) {
        std::string version;
        if (!is_found(db_->Get({}, records(), VERSION_KEY, &version))) {
            check(db_->Put({}, records(), VERSION_KEY, LAYOUT_VERSION));
        } else if (version != LAYOUT_VERSION) {
            throw Error(RAFTYARD_WRONG_DATA, "the store in " + directory + " has layout version " + version +
                                                 ", which this program cannot read; use a newer release of Raftyard");
        }
    }

    std::unique_ptr<rocksdb::Env> env_;
    std::unique_ptr<rocksdb::DB> db_;
    std::unique_ptr<rocksdb::ColumnFamilyHandle> data_, records_;
};

// Iterates over the pairs that a range had when the cursor was created.
class Cursor {
public:
    Cursor(const Database &database, Range range, rocksdb::ReadOptions options) : bounds(range) {
        options.iterate_lower_bound = &start_;
        options.iterate_upper_bound = &end_;
        iterator.reset(database->NewIterator(options, database.data()));
    }
    // The iterator points to the bounds.
    Cursor(Cursor &&) = delete;

    // Moves to the first pair, or to the next one. Returns false at the end.
    bool advance() {
        if (!std::exchange(is_started_, true)) {
            iterator->Seek(start_);
        } else if (is_valid()) {
            iterator->Next();
        }
        return is_valid();
    }

    bool is_valid() const {
        // The iterator of a batch ignores the bounds.
        if (iterator->Valid()) return iterator->key().compare(end_) < 0;
        check(iterator->status());
        return false;
    }

    size_t pair_bytes() const { return user_key(iterator->key()).size() + iterator->value().size(); }
    rocksdb::Iterator *operator->() const { return iterator.get(); }

    const Bounds bounds;
    std::unique_ptr<rocksdb::Iterator> iterator;

private:
    rocksdb::Slice start_{bounds.start}, end_{bounds.end};
    bool is_started_ = false;
};

// Background work must not evict the blocks that requests need.
inline rocksdb::ReadOptions uncached() {
    rocksdb::ReadOptions options;
    options.fill_cache = false;
    return options;
}

} // namespace raftyard::rocks::detail
