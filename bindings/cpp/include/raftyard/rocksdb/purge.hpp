// Removes a cleared range from the tables without reading it. An ordinary compaction reads the pairs that it drops, so
// it can never drop a corrupt block.
#pragma once

#include "corrupt_tables.hpp"

#include <rocksdb/compaction_filter.h>
#include <rocksdb/convenience.h>

#include <map>

namespace raftyard::rocks::detail {

// The maximum input of one rewrite, for which the node's compactions and ingestions wait.
inline constexpr uint64_t REWRITTEN_BYTES_MAX = 512 << 20;

// Returns the first key from `key` on that is in none of the ranges.
inline std::string skip_ranges(const std::vector<Bounds> &ranges, std::string key) {
    auto has_key = [&](const Bounds &range) { return range.start <= key && key < range.end; };
    for (;;) {
        auto range = std::find_if(ranges.begin(), ranges.end(), has_key);
        if (range == ranges.end()) return key;
        key = range->end;
    }
}

// Makes the compactions of one thread seek over some ranges. All other compactions have no filter.
class SkipRanges : public rocksdb::CompactionFilterFactory {
public:
    struct Scope {
        explicit Scope(const std::vector<Bounds> &ranges) { ranges_ = &ranges; }
        ~Scope() { ranges_ = nullptr; }
    };

private:
    static constexpr char NAME[] = "RaftyardSkipRanges";

    struct Filter : rocksdb::CompactionFilter {
        Decision FilterV2(int, const rocksdb::Slice &key, ValueType, const rocksdb::Slice &, std::string *,
                          std::string *skip_until) const override {
            *skip_until = skip_ranges(*ranges_, key.ToString());
            return key == *skip_until ? Decision::kKeep : Decision::kRemoveAndSkipUntil;
        }
        const char *Name() const override { return NAME; }
    };

    std::unique_ptr<rocksdb::CompactionFilter> CreateCompactionFilter(const Filter::Context &) override {
        return ranges_ ? std::make_unique<Filter>() : nullptr;
    }
    const char *Name() const override { return NAME; }

    static inline thread_local const std::vector<Bounds> *ranges_ = nullptr;
};

class Purger {
public:
    // Writes a batch that deletes the ranges `cleared`, and then purges them. A table that cannot be purged stays as it
    // is, and fails the reads and the compactions that reach its corrupt block.
    void write(rocksdb::DB &db, rocksdb::WriteBatch &batch, const std::vector<Bounds> &cleared) {
        std::lock_guard lock(mutex_);
        // The deletions must stay above level 1, or they could be dropped together with the tables.
        NoCompactions no_compactions(db);
        check(db.Write({}, &batch));

        // A power failure must not keep the purge while losing the batch.
        if (!db.SyncWAL().ok()) return;

        ++count_;
        for (const Bounds &bounds : cleared) {
            drop_tables(db, bounds);
            rewrite_tables(db, bounds);
        }
    }

    // A purge ignores RocksDB's snapshots. A snapshot is valid only if this number has not changed since its creation.
    uint64_t count() const { return count_; }

    // An ingestion must hold this lock. A new neighbour could otherwise join the rewrite of a table, and lose its pairs
    // in a range that was cleared earlier.
    std::unique_lock<std::mutex> exclude() { return std::unique_lock(mutex_); }

private:
    class NoCompactions {
    public:
        explicit NoCompactions(rocksdb::DB &db) : db_(db), were_disabled_(db.GetOptions().disable_auto_compactions) {
            disable(true);
            // This waits for the running compactions, whose tables could not be purged.
            if (db.PauseBackgroundWork().ok()) db.ContinueBackgroundWork().PermitUncheckedError();
        }
        ~NoCompactions() { disable(were_disabled_); }

    private:
        // The option takes effect even if RocksDB cannot save it in its file.
        void disable(bool value) {
            db_.SetOptions({{"disable_auto_compactions", value ? "true" : "false"}}).PermitUncheckedError();
        }

        rocksdb::DB &db_;
        const bool were_disabled_;
    };

    // Drops the tables below level 0 that have no key outside `bounds`.
    static void drop_tables(rocksdb::DB &db, const Bounds &bounds) {
        auto tables = data_tables(db);
        bool includes_end = std::all_of(tables.begin(), tables.end(), [&](const Table &table) {
            return table.level == 0 || table.largestkey != bounds.end || is_ingested(db, table);
        });

        rocksdb::Slice start(bounds.start);
        rocksdb::Slice end(bounds.end);
        rocksdb::DeleteFilesInRange(&db, db.DefaultColumnFamily(), &start, &end, includes_end).PermitUncheckedError();
    }

    // The largest key of an ingested table is the exclusive end of its range deletion.
    static bool is_ingested(rocksdb::DB &db, const Table &table) {
        rocksdb::Range range(table.smallestkey, table.largestkey);
        rocksdb::TablePropertiesCollection all;
        db.GetPropertiesOfTablesInRange(db.DefaultColumnFamily(), &range, 1, &all).PermitUncheckedError();

        auto found = all.find(table.db_path + table.name);
        if (found == all.end()) return false;
        return found->second->user_collected_properties.count("rocksdb.external_sst_file.version") > 0;
    }

    // Rewrites every table that overlaps `bounds`, because a read stops at the first of several corrupt tables.
    void rewrite_tables(rocksdb::DB &db, const Bounds &bounds) {
        const auto tables = data_tables(db);
        std::map<std::string, std::vector<Bounds>> remaining;

        // The oldest tables are last.
        for (auto table = tables.rbegin(); table != tables.rend(); ++table) {
            std::vector<Bounds> dead = std::move(dead_ranges_[table->name]);

            if (overlaps(*table, bounds)) {
                dead.push_back(bounds);
                if (drop_oldest(db, *table, dead)) continue;

                // A neighbour may have newer pairs in the ranges that were cleared earlier.
                uint64_t input = input_bytes(db, *table);
                auto skipped = input == table->size ? dead : std::vector{bounds};
                if (input <= REWRITTEN_BYTES_MAX && rewrite(db, *table, skipped)) continue;
            }

            if (!dead.empty()) remaining[table->name] = std::move(dead);
        }
        dead_ranges_ = std::move(remaining);
    }

    // Drops a table that has only dead pairs, even in level 0. RocksDB rejects this unless no table is older.
    static bool drop_oldest([[maybe_unused]] rocksdb::DB &db, const Table &table, const std::vector<Bounds> &dead) {
        if (skip_ranges(dead, table.smallestkey) <= table.largestkey) return false;
#if ROCKSDB_MAJOR < 9
        return db.DeleteFile(table.name).ok();
#else
        return false;
#endif
    }

    // Below level 0, RocksDB compacts a table together with the chain of neighbours that share their boundary keys.
    static uint64_t input_bytes(rocksdb::DB &db, const Table &table) {
        if (table.level == 0) return table.size;

        uint64_t total = 0;
        std::string chain_end;
        for (const Table &other : data_tables(db)) {
            if (other.level != table.level) continue;

            if (other.smallestkey != chain_end) {
                if (other.smallestkey > table.largestkey) break;
                total = 0;
            }
            total += other.size;
            chain_end = other.largestkey;
        }
        return total;
    }

    static bool rewrite(rocksdb::DB &db, const Table &table, const std::vector<Bounds> &skipped) {
        rocksdb::CompactionOptions options;
        options.compression = rocksdb::kDisableCompressionOption;
        options.max_subcompactions = 1;
        if (table.level > 0) options.output_file_size_limit = db.GetOptions().target_file_size_base;

        SkipRanges::Scope scope(skipped);
        return db.CompactFiles(options, {table.name}, table.level).ok();
    }

    std::atomic<uint64_t> count_{0};
    std::mutex mutex_;
    // For each table that could not be purged, the ranges that were cleared after it was written. A table that is
    // corrupt in several partitions can be rewritten when the last of them is cleared.
    std::map<std::string, std::vector<Bounds>> dead_ranges_;
};

} // namespace raftyard::rocks::detail
