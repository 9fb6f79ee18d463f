// A limit on the speed of compactions that can be lifted. Changing the rate of RocksDB's own limiter is no substitute:
// version 7.8 keeps the credit of the higher rate, and can fail an assertion when the rate falls during a read.
#pragma once

#include <rocksdb/rate_limiter.h>

#include <atomic>

namespace raftyard::rocks::detail {

class CompactionLimiter : public rocksdb::RateLimiter {
public:
    // Lifts the limit during its lifetime.
    class Lifted {
    public:
        explicit Lifted(CompactionLimiter &limiter) : limiter_(limiter) { ++limiter_.lifts_; }
        Lifted(const Lifted &) = delete;
        ~Lifted() { --limiter_.lifts_; }

    private:
        CompactionLimiter &limiter_;
    };

    // Only the reads of compactions count. A limit on writes would also slow down the flushes.
    bool IsRateLimited(OpType type) override { return type == OpType::kRead && lifts_ == 0; }

    using RateLimiter::Request;
    void Request(int64_t bytes, rocksdb::Env::IOPriority priority, rocksdb::Statistics *statistics) override {
        inner_->Request(bytes, priority, statistics);
    }

    void SetBytesPerSecond(int64_t rate) override { inner_->SetBytesPerSecond(rate); }
    int64_t GetBytesPerSecond() const override { return inner_->GetBytesPerSecond(); }
    int64_t GetSingleBurstBytes() const override { return inner_->GetSingleBurstBytes(); }

    int64_t GetTotalBytesThrough(rocksdb::Env::IOPriority priority) const override {
        return inner_->GetTotalBytesThrough(priority);
    }
    int64_t GetTotalRequests(rocksdb::Env::IOPriority priority) const override {
        return inner_->GetTotalRequests(priority);
    }

private:
    static constexpr int64_t BYTES_PER_SECOND = 16 << 20;
    static constexpr int64_t REFILL_MICROSECONDS = 10'000;

    const std::unique_ptr<RateLimiter> inner_{rocksdb::NewGenericRateLimiter(BYTES_PER_SECOND, REFILL_MICROSECONDS)};
    std::atomic<int> lifts_{0};
};

} // namespace raftyard::rocks::detail
