// Opens RocksDB with the options that the storage contract needs. docs/internals/rocksdb.md describes the layout.
#pragma once

#include "../partition_store.hpp"
#include "full_disk.hpp"
#include "info_log.hpp"
#include "known_damage.hpp"
#include "open_check.hpp"
#include "properties.hpp"
#include "read_watch.hpp"
#include "reclaim.hpp"

#include <rocksdb/db.h>
#include <rocksdb/file_system.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>

#include <algorithm>
#include <climits>
#include <cstdint>
#include <filesystem>

static_assert(ROCKSDB_MAJOR != 8 || ROCKSDB_MINOR * 100 + ROCKSDB_PATCH >= 603,
              "the compactions of RocksDB 8.0 to 8.6.2 can drop pairs after a failed read; use 8.6.3 or later");

namespace raftyard::rocks::detail {

// The version of the database's layout and of its snapshots.
inline constexpr char LAYOUT_VERSION[] = "1";
// This key is in the column family of the records. The key of a record is never empty.
inline constexpr char VERSION_KEY[] = "";
inline constexpr char RECORDS_FAMILY[] = "raftyard-records";
inline constexpr size_t RECORD_KEY_BYTES_MAX = 32;

// Gives a directory the mode 0700 if it is on this host. An `Env` has no permissions.
inline void make_private(const std::filesystem::path &directory) {
    std::error_code error;
    std::filesystem::permissions(directory, std::filesystem::perms::owner_all, error);
    if (!error || error == std::errc::no_such_file_or_directory) return;

    std::fprintf(stderr, "raftyard: other users may be able to read %s; make this user its owner: %s\n",
                 directory.c_str(), error.message().c_str());
}

// Returns the size of a directory's disk, or the largest number if that size is unknown.
inline uint64_t disk_capacity(const std::filesystem::path &directory) {
    std::error_code error;
    uint64_t capacity = std::filesystem::space(directory, error).capacity;
    return error || capacity == 0 ? UINT64_MAX : capacity;
}

// A flush and a compaction write their output before they free anything. On a small disk, they must be small enough for
// the space that a cluster keeps free.
inline void limit_to_disk(rocksdb::Options &options, uint64_t capacity) {
    constexpr uint64_t TABLES_PER_DISK = 128;
    constexpr uint64_t TABLE_BYTES_MIN = 2 << 20;
    // One compaction reads at most a sixteenth of the disk, apart from the tables that it overlaps in the next level.
    constexpr uint64_t TABLES_PER_COMPACTION = 8;
    // RocksDB's limit on a compaction, if the option is zero.
    constexpr uint64_t TABLES_PER_COMPACTION_DEFAULT = 25;

    uint64_t table_bytes = std::max(capacity / TABLES_PER_DISK, TABLE_BYTES_MIN);
    options.write_buffer_size = std::min<uint64_t>(options.write_buffer_size, table_bytes);
    options.target_file_size_base = std::min(options.target_file_size_base, table_bytes);
    options.max_bytes_for_level_base = std::min(options.max_bytes_for_level_base, 4 * table_bytes);

    uint64_t compaction_bytes = TABLES_PER_COMPACTION * table_bytes;
    uint64_t configured_bytes = options.max_compaction_bytes;
    if (configured_bytes == 0) configured_bytes = TABLES_PER_COMPACTION_DEFAULT * options.target_file_size_base;
    options.max_compaction_bytes = std::min(configured_bytes, compaction_bytes);

    // After scattered writes, one compaction takes all of level 0, whatever that limit is.
    uint64_t fitting_tables = compaction_bytes / std::max<uint64_t>(options.write_buffer_size, 1);
    int stop_max = static_cast<int>(std::min<uint64_t>(fitting_tables, INT_MAX));
    stop_max = std::max(stop_max, options.level0_file_num_compaction_trigger);
    options.level0_stop_writes_trigger = std::min(options.level0_stop_writes_trigger, stop_max);

    // Without a slowdown before the stop, a batch would wait for a whole compaction, and the store could look hung.
    int slowdown_max = std::max(stop_max - stop_max / 4, options.level0_file_num_compaction_trigger);
    options.level0_slowdown_writes_trigger = std::min(options.level0_slowdown_writes_trigger, slowdown_max);
}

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
        if (is_ingested(path)) return {};
        return target()->DeleteFile(path, options, debug);
    }

    // An ingestion reopens each table to fsync it, and an encrypted `Env` of RocksDB 7.8 then appends a second prefix.
    // The store has already fsynced its tables, and RocksDB skips this step if it is not supported.
    rocksdb::IOStatus ReopenWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                         std::unique_ptr<rocksdb::FSWritableFile> *file,
                                         rocksdb::IODebugContext *debug) override {
        if (is_ingested(path)) return rocksdb::IOStatus::NotSupported();
        return target()->ReopenWritableFile(path, options, file, debug);
    }

private:
    static bool is_ingested(const std::filesystem::path &path) { return is_ingesting_ && path.extension() == ".sst"; }

    static inline thread_local bool is_ingesting_ = false;
};

class Database {
public:
    Database(const std::string &directory, rocksdb::Options options)
        : may_encrypt_(options.env != rocksdb::Env::Default()) {
        reject_unsafe(options);

        auto lowest = std::make_shared<ErrnoCodes>(options.env->GetFileSystem());
        auto files = std::make_shared<InfoLogFiles>(lowest);
        disk_ = std::make_shared<WaitForSpace>(files, directory);
        synced_ = std::make_shared<SyncedFiles>(disk_, directory + "/db", directory + "/synced");
        env_ = rocksdb::NewCompositeEnv(watch_reads(std::make_shared<KeepIngestedTables>(synced_)));
        for (const char *name : {"/db", "/synced", "/corrupt-tables"}) create_durably(directory + name);
        // An `Env` need not keep its files on this host, where the same path may be an unrelated directory.
        if (std::filesystem::exists(directory + "/db")) {
            for (const char *name : {"", "/db", "/synced", "/corrupt-tables"}) make_private(directory + name);
        }
        corrupt_ = std::make_shared<CorruptTables>(Markers(files, directory + "/corrupt-tables"));

        options.env = env_.get();
        options.listeners.push_back(corrupt_);
        options.listeners.push_back(dead_);
        options.listeners.push_back(std::make_shared<BackgroundJobs>());
        options.compaction_filter_factory = std::make_shared<SkipRanges>();
        options.create_if_missing = options.create_missing_column_families = true;
        compact_tables_with_deletions(options);
        uint64_t capacity = disk_capacity(directory);
        limit_to_disk(options, capacity);
        // Writing back in small steps keeps each fsync short, including those of a Raft log on the same disk.
        if (options.bytes_per_sync == 0) options.bytes_per_sync = 1 << 20;
        if (options.wal_bytes_per_sync == 0) options.wal_bytes_per_sync = 1 << 20;
        // The records fill their memtable slowly, and would otherwise keep many log files alive.
        if (options.max_total_wal_size == 0) options.max_total_wal_size = 4 * options.write_buffer_size;

        check_nothing_is_lost(directory + "/db", options, *synced_);
        pacer_.emplace(options, capacity);
        open(directory + "/db", options);
        check_version(directory);
        synced_->forget_obsolete(first_needed_log(*db_));
        reclaimer_ = std::make_unique<Reclaimer>(*db_, records(), *pacer_);

        for (const Table &table : data_tables(*db_)) dead_->note_table(table.name);
        damage_ = std::make_unique<KnownDamage>(*db_, *corrupt_, *dead_, purger_, *pacer_);
        disk_->set_enabled(true);
    }

    ~Database() { disk_->set_enabled(false); }

    rocksdb::DB *operator->() const { return db_.get(); }
    rocksdb::DB *get() const { return db_.get(); }
    rocksdb::ColumnFamilyHandle *data() const { return data_.get(); }
    rocksdb::ColumnFamilyHandle *records() const { return records_.get(); }
    // Whether the application has supplied an `Env`.
    bool may_encrypt() const { return may_encrypt_; }

    void sync() const {
        disk_->check_syncable();
        check(db_->SyncWAL());
        synced_->forget_obsolete(first_needed_log(*db_));
    }

    // `cleared` lists the ranges that the batch deletes.
    void write(rocksdb::WriteBatch &batch, const std::vector<Bounds> &cleared) const {
        check_space(batch.GetDataSize());

        auto needs_purge = [&](const Bounds &bounds) { return !corrupt_tables(bounds).empty(); };
        if (std::any_of(cleared.begin(), cleared.end(), needs_purge)) {
            auto unlimited = pacer_->lift_limit();
            return purger_.write(*db_, batch, cleared);
        }

        check(db_->Write({}, &batch));
    }

    void check_space(uint64_t size) const { disk_->check_space(size); }
    void set_waits_for_space(bool waits) { disk_->set_enabled(waits); }

    void check_read(const rocksdb::Status &status) const {
        if (is_corrupt(status)) corrupt_->note(status);
        check(status);
    }

    std::vector<Table> corrupt_tables(const Bounds &bounds) const { return corrupt_->within(*db_, bounds); }
    std::optional<std::string> known_damage(const Bounds &bounds) const { return damage_->within(bounds); }
    DeadRanges &dead_ranges() const { return *dead_; }
    uint64_t purges() const { return purger_.count(); }
    std::unique_lock<std::mutex> exclude_purges() const { return purger_.exclude(); }

    // Estimates the size in the tables, without reading any pairs.
    uint64_t table_bytes(rocksdb::Slice start, rocksdb::Slice end) const {
        rocksdb::Range range(start, end);
        uint64_t size = 0;
        check(db_->GetApproximateSizes(rocksdb::SizeApproximationOptions(), data(), &range, 1, &size));
        return size;
    }

    Reclaimer &reclaimer() const { return *reclaimer_; }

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
        if (directory == directory.root_path() || env_->FileExists(directory).ok()) return;
        create_durably(directory.parent_path());
        bool is_new_on_host = !std::filesystem::exists(directory);
        check(env_->CreateDirIfMissing(directory));
        if (is_new_on_host) make_private(directory);

        std::unique_ptr<rocksdb::Directory> parent;
        check(env_->NewDirectory(directory.parent_path(), &parent));
        check(parent->Fsync());
    }

    void open(const std::string &path, const rocksdb::Options &options) {
        rocksdb::ColumnFamilyOptions for_records;
        for_records.write_buffer_size = 16 << 20;
        // Each ingestion adds up to two tables of records to level 0, but no request reads them.
        for_records.level0_slowdown_writes_trigger = 128;
        for_records.level0_stop_writes_trigger = 256;

        std::vector<rocksdb::ColumnFamilyDescriptor> families{{"default", options}, {RECORDS_FAMILY, for_records}};
        std::vector<rocksdb::ColumnFamilyHandle *> handles;
        // A new column family would prevent the owner of an unrelated database from opening it.
        std::vector<std::string> names;
        if (rocksdb::DB::ListColumnFamilies(options, path, &names).ok() && names.size() == 1) {
            if (open_read_only(path, options)->GetLatestSequenceNumber() > 0) {
                throw Error(RAFTYARD_WRONG_DATA, path + " has another program's database; choose another directory");
            }
        }

        OpenedDatabase db{};
        rocksdb::Status status = rocksdb::DB::Open(options, path, families, &handles, &db);
        if (status.IsIOError()) {
            // Another store may have taken the lock after this store's check. RocksDB has no code for that cause.
            DatabaseLock probe(*options.env, path);
        }
        check(status);

        db_ = std::unique_ptr<rocksdb::DB>(std::move(db));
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

    const bool may_encrypt_;
    std::shared_ptr<WaitForSpace> disk_;
    std::shared_ptr<SyncedFiles> synced_;
    std::shared_ptr<CorruptTables> corrupt_;
    const std::shared_ptr<DeadRanges> dead_ = std::make_shared<DeadRanges>();
    mutable Purger purger_{*dead_};
    std::unique_ptr<rocksdb::Env> env_;
    std::optional<Pacer> pacer_;
    std::unique_ptr<rocksdb::DB> db_;
    std::unique_ptr<rocksdb::ColumnFamilyHandle> data_, records_;
    std::unique_ptr<Reclaimer> reclaimer_;
    std::unique_ptr<KnownDamage> damage_;
};

} // namespace raftyard::rocks::detail
