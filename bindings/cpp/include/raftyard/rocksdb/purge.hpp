// Removes a cleared range from the tables without reading it. An ordinary compaction reads the pairs that it drops, so
// it can never drop a corrupt block.
#pragma once

#include "corrupt_tables.hpp"
#include "dead_ranges.hpp"

#include <rocksdb/compaction_filter.h>
#include <rocksdb/convenience.h>

namespace raftyard::rocks::detail {

// The maximum input of one rewrite, for which the node's compactions and ingestions wait.
inline constexpr uint64_t REWRITTEN_BYTES_MAX = 512 << 20;

// Whether RocksDB can drop a table without reading it. In level 0, it drops only the database's oldest table.
inline bool may_be_dropped(rocksdb::DB &db, const Table &table) {
    if (table.level > 0) return true;

    auto tables = data_tables(db);
    return ROCKSDB_MAJOR < 9 && !tables.empty() && tables.back().name == table.name;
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
    explicit Purger(const DeadRanges &dead) : dead_(dead) {}

    // Writes a batch that deletes the ranges `cleared`, and then purges them. A table that cannot be purged stays as it
    // is, and fails the reads and the compactions that reach its corrupt block.
    void write(rocksdb::DB &db, rocksdb::WriteBatch &batch, const std::vector<Bounds> &cleared) {
        std::lock_guard lock(mutex_);
        // The deletions must stay above level 1, or they could be dropped together with the tables.
        NoCompactions no_compactions(db);
        check(db.Write({}, &batch));

        auto deletions = begin_purge(db);
        if (!deletions) return;

        // These ranges have no new pairs, so they are dead in every table.
        for (const Bounds &bounds : cleared) deletions->push_back({bounds, UINT64_MAX});

        for (const Bounds &bounds : cleared) {
            drop_tables(db, bounds);

            // A read stops at the first of several corrupt tables, so all tables are purged. The oldest are last.
            const auto tables = data_tables(db);
            for (auto table = tables.rbegin(); table != tables.rend(); ++table) {
                if (overlaps(*table, bounds)) purge_table(db, *table, *deletions);
            }
        }
    }

    // Purges the ranges that were deleted after a table was written.
    void purge(rocksdb::DB &db, uint64_t number) {
        std::lock_guard lock(mutex_);
        NoCompactions no_compactions(db);

        for (const Table &table : data_tables(db)) {
            if (file_number(table.name) != number) continue;
            if (auto deletions = begin_purge(db)) purge_table(db, table, *deletions);
        }
    }

    // A purge ignores RocksDB's snapshots. A snapshot is valid only if this number has not changed since its creation.
    uint64_t count() const { return count_; }

    // An ingestion must hold this lock. A new neighbour could otherwise join the rewrite of a table, and lose its pairs
    // in a range that was cleared earlier.
    std::unique_lock<std::mutex> exclude() { return std::unique_lock(mutex_); }

private:
    using Deletions = DeadRanges::Deletions;

    // The tables that RocksDB compacts together.
    struct Input {
        uint64_t bytes = 0;
        uint64_t last_table = 0;
    };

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

    // Returns the deletions that are durable. A power failure must not keep a purge while losing its deletion.
    std::optional<Deletions> begin_purge(rocksdb::DB &db) {
        Deletions deletions = dead_.list();
        if (!db.SyncWAL().ok()) return std::nullopt;

        ++count_;
        return deletions;
    }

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

    static void purge_table(rocksdb::DB &db, const Table &table, const Deletions &deletions) {
        if (is_dead(db, table, deletions)) {
            if (table.level > 0) drop_with_enclosed(db, table, deletions);
            drop_oldest(db, table);
        }

        // A newer neighbour may have live pairs in a range that is dead in this table.
        std::optional<Input> input = input_of(db, table);
        if (!input || input->bytes > REWRITTEN_BYTES_MAX) return;

        auto skipped = DeadRanges::select(deletions, input->last_table, {table.smallestkey, table.largestkey + '\0'});
        if (!skipped.empty()) rewrite(db, table, skipped);
    }

    static bool is_dead(rocksdb::DB &db, const Table &table, const Deletions &deletions) {
        Bounds bounds = bounds_of(db, table);
        return covers(DeadRanges::select(deletions, file_number(table.name), bounds), bounds);
    }

    // RocksDB rejects this unless no table is older.
    static void drop_oldest([[maybe_unused]] rocksdb::DB &db, [[maybe_unused]] const Table &table) {
#if ROCKSDB_MAJOR < 9
        db.DeleteFile(table.name).PermitUncheckedError();
#endif
    }

    // RocksDB also drops the tables of the other levels that lie within the table's keys, so they must be dead too.
    static void drop_with_enclosed(rocksdb::DB &db, const Table &table, const Deletions &deletions) {
        for (const Table &other : data_tables(db)) {
            bool is_within = other.smallestkey >= table.smallestkey && other.largestkey <= table.largestkey;
            if (other.level > 0 && is_within && !is_dead(db, other, deletions)) return;
        }

        rocksdb::Slice first(table.smallestkey);
        rocksdb::Slice last(table.largestkey);
        rocksdb::DeleteFilesInRange(&db, db.DefaultColumnFamily(), &first, &last, true).PermitUncheckedError();
    }

    // Below level 0, RocksDB compacts a table together with the chain of neighbours that share their boundary keys.
    // Returns nothing if the table no longer exists.
    static std::optional<Input> input_of(rocksdb::DB &db, const Table &table) {
        Input chain;
        std::string chain_end;
        bool has_table = false;

        for (const Table &other : data_tables(db)) {
            if (other.level != table.level) continue;

            if (table.level == 0 || other.smallestkey != chain_end) {
                if (has_table) break;
                chain = {};
            }
            chain = {chain.bytes + other.size, std::max(chain.last_table, file_number(other.name))};
            chain_end = other.largestkey;
            has_table |= other.name == table.name;
        }
        return has_table ? std::optional(chain) : std::nullopt;
    }

    static void rewrite(rocksdb::DB &db, const Table &table, const std::vector<Bounds> &skipped) {
        rocksdb::CompactionOptions options;
        options.compression = rocksdb::kDisableCompressionOption;
        options.max_subcompactions = 1;
        if (table.level > 0) options.output_file_size_limit = db.GetOptions().target_file_size_base;

        SkipRanges::Scope scope(skipped);
        db.CompactFiles(options, {table.name}, table.level).PermitUncheckedError();
    }

    const DeadRanges &dead_;
    std::atomic<uint64_t> count_{0};
    std::mutex mutex_;
};

} // namespace raftyard::rocks::detail
