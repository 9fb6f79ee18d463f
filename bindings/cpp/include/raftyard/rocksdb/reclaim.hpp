// Frees the disk space of deleted pairs, also if no further write arrives. A deletion frees nothing until it is flushed
// and compacted, and RocksDB starts both only when enough new data has been written.
#pragma once

#include "keys.hpp"
#include "pacer.hpp"
#include "properties.hpp"

#include <rocksdb/table_properties.h>
#include <rocksdb/utilities/table_properties_collectors.h>

#include <algorithm>
#include <atomic>
#include <future>
#include <thread>

namespace raftyard::rocks::detail {

// Less space does not justify a flush or a compaction.
inline constexpr uint64_t RECLAIMED_BYTES_MIN = 1 << 20;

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

inline void compact_tables_with_deletions(rocksdb::Options &options) {
    // A table is compacted if deletions are half of some consecutive entries, or this share of all its entries.
    constexpr size_t WINDOW = 2048;
    constexpr double SHARE = 0.3;

    auto &collectors = options.table_properties_collector_factories;
    collectors.push_back(std::make_shared<CompactRangeDeletions>());
    collectors.push_back(rocksdb::NewCompactOnDeletionCollectorFactory(WINDOW, WINDOW / 2, SHARE));
}

// A thread that flushes the memtables when their deletions would free enough space, and drives the pacer.
class Reclaimer {
public:
    Reclaimer(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *records, Pacer &pacer)
        : db_(db), records_(records), pacer_(pacer), thread_(&Reclaimer::run, this, stop_.get_future()) {}

    ~Reclaimer() {
        stop_.set_value();
        thread_.join();
    }

    // Call this after the deletion has been written.
    void note_deleted_range(const Bounds &bounds) {
        rocksdb::SizeApproximationOptions everywhere;
        everywhere.include_memtables = true;

        rocksdb::Range range(bounds.start, bounds.end);
        uint64_t size = 0;
        db_.GetApproximateSizes(everywhere, data_, &range, 1, &size).PermitUncheckedError();
        range_bytes_ += std::max(size, RECLAIMED_BYTES_MIN / RANGE_DELETIONS_MAX);
    }

private:
    static constexpr std::chrono::seconds CHECK_INTERVAL{1};
    static constexpr std::chrono::seconds FLUSH_INTERVAL_MIN{10};
    // The store is idle if its data has not changed for this many checks.
    static constexpr uint64_t IDLE_CHECKS = 10;
    // This many range deletions are flushed whatever their size, because they slow down the reads of the memtable.
    static constexpr uint64_t RANGE_DELETIONS_MAX = 256;
    // Deleted keys may be spread over many tables, so they must free a tenth of the store, or this much.
    static constexpr uint64_t SCATTERED_BYTES_MIN = 32 << 20;

    void run(std::future<void> stopped) {
        auto next_flush = std::chrono::steady_clock::now();

        while (stopped.wait_for(CHECK_INTERVAL) == std::future_status::timeout) {
            pacer_.adapt_rates(db_, records_);
            count_idle_check();
            if (std::chrono::steady_clock::now() < next_flush) continue;

            uint64_t range_bytes = range_bytes_;
            if ((has_large_ranges(range_bytes) || has_many_deleted_keys()) && flush()) {
                range_bytes_ -= range_bytes;
                next_flush = std::chrono::steady_clock::now() + FLUSH_INTERVAL_MIN;
            }
        }
    }

    void count_idle_check() {
        uint64_t entries = property(db_, data_, rocksdb::DB::Properties::kNumEntriesActiveMemTable);
        idle_checks_ = entries == checked_entries_ ? idle_checks_ + 1 : 0;
        checked_entries_ = entries;
    }

    // RocksDB's estimate for a memtable is randomised and assumes pairs of average size, so it can be far too low. An
    // idle store would never flush such a range, and therefore trusts only the size of the whole memtable.
    bool has_large_ranges(uint64_t estimated_bytes) const {
        if (estimated_bytes >= RECLAIMED_BYTES_MIN) return true;

        bool is_idle = idle_checks_ >= IDLE_CHECKS;
        return estimated_bytes > 0 && is_idle && memtable_bytes(db_, data_) >= RECLAIMED_BYTES_MIN;
    }

    // Assumes that the deleted pairs have the average size.
    bool has_many_deleted_keys() const {
        using Names = rocksdb::DB::Properties;
        uint64_t deleted = property(db_, data_, Names::kNumDeletesActiveMemTable);
        if (deleted == 0) return false;

        uint64_t total = property(db_, data_, Names::kLiveSstFilesSize) + memtable_bytes(db_, data_);
        uint64_t pair_bytes = total / (deleted + property(db_, data_, Names::kEstimateNumKeys));
        return deleted * pair_bytes >= std::clamp(total / 10, RECLAIMED_BYTES_MIN, SCATTERED_BYTES_MIN);
    }

    // Returns false if the flush must be postponed.
    bool flush() {
        if (db_.GetOptions().disable_auto_compactions) return false;

        bool is_flushing = property(db_, data_, rocksdb::DB::Properties::kNumImmutableMemTable) > 0;
        if (is_flushing || is_crowded(db_, data_) || is_crowded(db_, records_)) return false;

        rocksdb::FlushOptions in_background;
        in_background.wait = false;
        in_background.allow_write_stall = true;
        // Unflushed records would keep the logs, which also contain the deleted pairs.
        return db_.Flush(in_background, {data_, records_}).ok();
    }

    rocksdb::DB &db_;
    rocksdb::ColumnFamilyHandle *const data_ = db_.DefaultColumnFamily();
    rocksdb::ColumnFamilyHandle *const records_;
    Pacer &pacer_;
    // The size of the ranges that were deleted since this thread's last flush.
    std::atomic<uint64_t> range_bytes_{0};
    // The number of entries in the memtable, and the number of checks since that number has changed.
    uint64_t checked_entries_ = 0;
    uint64_t idle_checks_ = 0;
    std::promise<void> stop_;
    std::thread thread_;
};

} // namespace raftyard::rocks::detail
