// Spreads RocksDB's compactions and deletions over time. Their bursts would delay the fsyncs of the Raft log.
#pragma once

#include "compaction_limiter.hpp"
#include "properties.hpp"

#include <rocksdb/sst_file_manager.h>

#include <algorithm>
#include <optional>

namespace raftyard::rocks::detail {

class Pacer {
public:
    // Keeps the application's own `rate_limiter` and `sst_file_manager`. `capacity` is the size of the disk.
    Pacer(rocksdb::Options &options, uint64_t capacity)
        : trash_bytes_max_(capacity / TRASH_PER_DISK), scarce_bytes_(std::min(capacity / 3, SCARCE_BYTES_MAX)) {
        if (!options.rate_limiter) options.rate_limiter = compactions_;

        if (!options.sst_file_manager) {
            deletions_.reset(rocksdb::NewSstFileManager(options.env, nullptr, "", DELETION_RATE_MIN, true, nullptr,
                                                        TRASH_RATIO_MAX, DELETION_STEP_BYTES));
            options.sst_file_manager = deletions_;

            // Closing a file would free the rest of its preallocated space at once.
            options.allow_fallocate = false;
        }
    }

    // For a caller that waits for compactions.
    CompactionLimiter::Lifted lift_limit() const { return CompactionLimiter::Lifted(*compactions_); }

    // Keeps up with writes of any speed. One thread calls this about once per second.
    void adapt_rates(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *records) {
        bool is_urgent = is_lagging(db, db.DefaultColumnFamily()) || is_lagging(db, records) || is_space_scarce(db);
        if (is_urgent) catching_up_.emplace(*compactions_);
        else catching_up_.reset();

        if (deletions_) {
            auto needed = static_cast<int64_t>(deletions_->GetTotalTrashSize() / TRASH_SECONDS);
            deletions_->SetDeleteRateBytesPerSecond(std::max(needed, DELETION_RATE_MIN));

            // Unlimited compactions make trash faster than this rate frees it.
            auto tracked = static_cast<double>(std::max<uint64_t>(deletions_->GetTotalSize(), 1));
            deletions_->SetMaxTrashDBRatio(std::min(static_cast<double>(trash_bytes_max_) / tracked, TRASH_RATIO_MAX));
        }
    }

private:
    static constexpr uint64_t PENDING_BYTES_MAX = uint64_t{4} << 30;
    // Free space is scarce below a third of the disk, or below this size if that is less.
    static constexpr uint64_t SCARCE_BYTES_MAX = uint64_t{4} << 30;

    // This rate is in bytes per second.
    static constexpr int64_t DELETION_RATE_MIN = 32 << 20;
    static constexpr uint64_t DELETION_STEP_BYTES = 4 << 20;
    static constexpr uint64_t TRASH_SECONDS = 30;
    // RocksDB deletes files at once while the trash is this many times as large as the tables.
    static constexpr double TRASH_RATIO_MAX = 2;
    // It also does so while the trash takes one part in this many of the disk.
    static constexpr uint64_t TRASH_PER_DISK = 64;

    // Whether the compactions are at least halfway to slowing down the writes, or have much work left.
    static bool is_lagging(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family) {
        rocksdb::Options options = db.GetOptions(family);

        // An idle store keeps any number of tables below the compaction trigger.
        int lagging_tables =
            std::max(options.level0_slowdown_writes_trigger / 2, options.level0_file_num_compaction_trigger);
        if (level_zero_tables(db, family) >= lagging_tables) return true;

        uint64_t pending = property(db, family, rocksdb::DB::Properties::kEstimatePendingCompactionBytes);
        uint64_t slowdown = options.soft_pending_compaction_bytes_limit;
        return pending > PENDING_BYTES_MAX || (slowdown > 0 && pending > slowdown / 2);
    }

    // Only compactions free the pairs that deletions and snapshots have replaced.
    bool is_space_scarce(rocksdb::DB &db) const {
        uint64_t available = 0;
        return db.GetEnv()->GetFreeSpace(db.GetName(), &available).ok() && available < scarce_bytes_;
    }

    const uint64_t trash_bytes_max_;
    const uint64_t scarce_bytes_;
    const std::shared_ptr<CompactionLimiter> compactions_ = std::make_shared<CompactionLimiter>();
    std::optional<CompactionLimiter::Lifted> catching_up_;
    std::shared_ptr<rocksdb::SstFileManager> deletions_;
};

} // namespace raftyard::rocks::detail
