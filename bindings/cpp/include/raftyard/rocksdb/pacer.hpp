// Spreads RocksDB's compactions and deletions over time. Their bursts would delay the fsyncs of the Raft log.
#pragma once

#include "properties.hpp"

#include <rocksdb/rate_limiter.h>
#include <rocksdb/sst_file_manager.h>

#include <algorithm>

namespace raftyard::rocks::detail {

class Pacer {
public:
    // Keeps the application's own `rate_limiter` and `sst_file_manager`.
    explicit Pacer(rocksdb::Options &options) {
        if (!options.rate_limiter) {
            // Only the reads of compactions count. A limit on writes would also slow down the flushes.
            auto mode = rocksdb::RateLimiter::Mode::kReadsOnly;
            compactions_.reset(rocksdb::NewGenericRateLimiter(COMPACTION_RATE, REFILL_MICROSECONDS, FAIRNESS, mode));
            options.rate_limiter = compactions_;
        }

        if (!options.sst_file_manager) {
            deletions_.reset(rocksdb::NewSstFileManager(options.env, nullptr, "", DELETION_RATE_MIN, true, nullptr,
                                                        TRASH_RATIO_MAX, DELETION_STEP_BYTES));
            options.sst_file_manager = deletions_;
        }
    }

    // Keeps up with writes of any speed. Call this about once per second.
    void adapt_rates(rocksdb::DB &db) const {
        if (compactions_) compactions_->SetBytesPerSecond(is_lagging(db) ? UNLIMITED_RATE : COMPACTION_RATE);

        if (deletions_) {
            auto needed = static_cast<int64_t>(deletions_->GetTotalTrashSize() / TRASH_SECONDS);
            deletions_->SetDeleteRateBytesPerSecond(std::max(needed, DELETION_RATE_MIN));
        }
    }

private:
    // The rates are in bytes per second.
    static constexpr int64_t COMPACTION_RATE = 32 << 20;
    static constexpr int64_t UNLIMITED_RATE = int64_t{100} << 30;
    static constexpr int64_t REFILL_MICROSECONDS = 10'000;
    // This is RocksDB's default.
    static constexpr int32_t FAIRNESS = 10;
    static constexpr uint64_t PENDING_BYTES_MAX = uint64_t{4} << 30;

    static constexpr int64_t DELETION_RATE_MIN = 128 << 20;
    static constexpr uint64_t DELETION_STEP_BYTES = 4 << 20;
    static constexpr uint64_t TRASH_SECONDS = 4;
    // RocksDB deletes files at once while the trash is this many times as large as the tables.
    static constexpr double TRASH_RATIO_MAX = 2;

    // Whether the compactions are at least halfway to slowing down the writes, or have much work left.
    static bool is_lagging(rocksdb::DB &db) {
        using Names = rocksdb::DB::Properties;
        auto *data = db.DefaultColumnFamily();

        int tables = static_cast<int>(property(db, data, Names::kNumFilesAtLevelPrefix + "0"));
        return tables >= db.GetOptions().level0_slowdown_writes_trigger / 2 ||
               property(db, data, Names::kEstimatePendingCompactionBytes) > PENDING_BYTES_MAX;
    }

    std::shared_ptr<rocksdb::RateLimiter> compactions_;
    std::shared_ptr<rocksdb::SstFileManager> deletions_;
};

} // namespace raftyard::rocks::detail
