// Replaces a range with the tables of a snapshot, atomically with the records.
#pragma once

#include "changes.hpp"
#include "transfer.hpp"

#include <rocksdb/snapshot.h>
#include <rocksdb/sst_file_reader.h>

#include <algorithm>
#include <map>
#include <thread>

namespace raftyard::rocks::detail {

// A snapshot is written as a batch if it fits in both limits. An ingestion can add several tables to level 0.
inline constexpr size_t BATCHED_BYTES_MAX = 1 << 20;
inline constexpr size_t BATCHED_SNAPSHOTS_PER_MEMTABLE = 64;
// A larger snapshot waits this long for the compaction of level 0.
inline constexpr std::chrono::seconds LEVEL_ZERO_WAIT_MAX{3};
inline constexpr std::chrono::milliseconds LEVEL_ZERO_POLL{20};
// The final step can afford to flush this many writes.
inline constexpr uint64_t UNFLUSHED_BYTES_MAX = 1 << 20;

class Installation {
public:
    Installation(const Database &database, const Bounds &bounds, const TransferDirectory &directory)
        : database_(database), bounds_(bounds), directory_(directory) {}

    // The table must be fsynced.
    void add_table(const std::string &path) {
        // RocksDB would ingest a table with a corrupt block.
        rocksdb::SstFileReader table(database_->GetOptions());
        check_transfer(table.Open(path));
        check_transfer(table.VerifyChecksum(uncached()));

        auto properties = table.GetTableProperties();
        bytes_ += properties->raw_key_size + properties->raw_value_size;
        disk_bytes_ += properties->data_size;
        tables_.push_back(path);
    }

    // Does the slow work that an ingestion would otherwise do while it blocks all writes.
    void prepare() const {
        if (is_small()) return;
        wait_for_level_zero();

        rocksdb::FlushOptions at_once;
        at_once.allow_write_stall = true;
        for (auto *family : {database_.data(), database_.records()}) {
            uint64_t unflushed = memtable_bytes(*database_.get(), family);
            database_.check_space(unflushed);
            if (unflushed <= UNFLUSHED_BYTES_MAX) continue;

            // The ingestion reports an error that persists.
            database_->Flush(at_once, family).PermitUncheckedError();
        }
        database_.sync();
    }

    void commit(const Bounds &replaced, Records records) {
        is_small() ? commit_batch(replaced, records) : commit_tables(replaced, records);
    }

private:
    bool is_small() const {
        size_t share = database_->GetOptions().write_buffer_size / BATCHED_SNAPSHOTS_PER_MEMTABLE;
        return bytes_ <= std::min(share, BATCHED_BYTES_MAX);
    }

    void wait_for_level_zero() const {
        auto deadline = std::chrono::steady_clock::now() + LEVEL_ZERO_WAIT_MAX;
        while (is_crowded(*database_.get(), database_.data()) || is_crowded(*database_.get(), database_.records())) {
            if (std::chrono::steady_clock::now() > deadline) {
                throw Error(RAFTYARD_STORAGE, "RocksDB must compact level 0 before it accepts a snapshot; if this "
                                              "persists, raise max_background_jobs");
            }
            std::this_thread::sleep_for(LEVEL_ZERO_POLL);
        }
    }

    void commit_batch(const Bounds &replaced, Records records) const {
        Changes changes(database_);
        changes.erase_range(replaced);

        for (const auto &path : tables_) {
            rocksdb::SstFileReader table(database_->GetOptions());
            check_transfer(table.Open(path));

            // The iterator of a single table does not lose errors.
            std::unique_ptr<rocksdb::Iterator> pair(table.NewIterator(uncached()));
            for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
                changes.put(user_key(pair->key()), pair->value().ToStringView());
            }
            check_transfer(pair->status());
        }
        changes.commit(records);
    }

    // Ingests the received tables, the deletions and the records with one atomic change of RocksDB's manifest.
    void commit_tables(const Bounds &replaced, Records records) {
        // The tables may enter level 0. If their compaction did not fit, no later compaction could free the old data.
        database_.check_space(disk_bytes_ + top_level_bytes(*database_.get(), database_.data()));

        add_deletion(replaced.start, bounds_.start);
        add_deletion(bounds_.end, replaced.end);

        std::vector ingestions{ingestion(database_.data(), tables_)};
        if (!records.empty()) ingestions.push_back(ingestion(database_.records(), {records_table(records)}));
        bool reclaims = database_.table_bytes(replaced.start, replaced.end) >= RECLAIMED_BYTES_MIN;

        // An ingestion is durable at once, and a power failure must not keep it while losing an earlier batch.
        database_.sync();

        uint64_t last_table = database_.dead_ranges().last_table();
        ingest(ingestions);
        database_.dead_ranges().add(replaced, last_table);

        rocksdb::Slice start(replaced.start);
        rocksdb::Slice end(replaced.end);
        if (reclaims) database_->SuggestCompactRange(database_.data(), &start, &end).PermitUncheckedError();
    }

    static rocksdb::IngestExternalFileArg ingestion(rocksdb::ColumnFamilyHandle *family,
                                                    std::vector<std::string> tables) {
        rocksdb::IngestExternalFileArg argument;
        argument.column_family = family;
        argument.external_files = std::move(tables);
        argument.options.move_files = true;
        argument.options.write_global_seqno = false;
#if ROCKSDB_MAJOR >= 10
        argument.options.fill_cache = false;
#endif
        return argument;
    }

    void ingest(const std::vector<rocksdb::IngestExternalFileArg> &ingestions) const {
        auto lock = database_.exclude_purges();

        // Unless a snapshot exists, a table that overlaps nothing gets the sequence number 0. Its pairs would then
        // appear in the middle of a query that starts during the ingestion.
        rocksdb::ManagedSnapshot snapshot(database_.get());
        KeepIngestedTables::Scope scope;
        auto status = database_->IngestExternalFiles(ingestions);

        // An ingestion reads both its own tables and those of the database. Only the latter can make a replica corrupt.
        if (concerns_live_table(status)) database_.check_read(status);
        check_transfer(status);
    }

    bool concerns_live_table(const rocksdb::Status &status) const {
        std::optional<std::string> number = table_number(status);
        if (!number) return false;

        std::vector<Table> tables;
        database_->GetLiveFilesMetaData(&tables);

        auto has_number = [&](const Table &table) { return std::filesystem::path(table.name).stem() == *number; };
        return std::any_of(tables.begin(), tables.end(), has_number);
    }

    void add_deletion(const std::string &start, const std::string &end) {
        if (start >= end) return;

        tables_.push_back(directory_.path_of(table_name(tables_.size())));
        TableWriter writer(database_->GetOptions(), tables_.back());
        check_transfer(writer.DeleteRange(start, end));
        check_transfer(writer.Finish());
    }

    std::string records_table(Records records) const {
        std::map<std::string_view, std::optional<std::string_view>> sorted;
        for (Record record : records) sorted[record.key] = record.value;

        std::string path = directory_.path_of("records.sst");
        TableWriter writer(database_->GetOptions(database_.records()), path);
        for (auto [key, value] : sorted) check_transfer(value ? writer.Put(key, *value) : writer.Delete(key));
        check_transfer(writer.Finish());
        return path;
    }

    const Database &database_;
    const Bounds &bounds_;
    const TransferDirectory &directory_;
    std::vector<std::string> tables_;
    uint64_t bytes_ = 0;
    uint64_t disk_bytes_ = 0;
};

} // namespace raftyard::rocks::detail
