// Bare RocksDB and a single node, with the same methods. Each change is durable when its method returns.
#pragma once

#include "common.hpp"

#include <bit>

namespace store_bench {

// Maximum number of bytes in the values that are in flight. Bare RocksDB syncs after this much.
constexpr uint64_t WINDOW_BYTES = 16 << 20;

// Returns the key of the request with this index.
using Keys = std::function<std::string(uint64_t)>;
// Values of equal size, which the writes use in turn.
using Values = std::vector<std::string>;

// Returns the number of requests in flight.
inline uint64_t window(uint64_t value_bytes) { return std::min(WINDOW_BYTES / value_bytes, BATCH_WRITES); }

inline void expect_length(uint64_t found, uint64_t expected) {
    if (found != expected) throw std::runtime_error("a request returned " + std::to_string(found) + " bytes");
}

class EngineTarget {
public:
    static inline const std::string PREFIX = "engine_";

    explicit EngineTarget(const LocalNodes &local) : db_(open_engine(local.directory(1))) {}

    void wait_until_settled() const {}

    void put(uint64_t count, const Keys &keys, const Values &values) const {
        for (uint64_t index = 0; index < count;) {
            rocksdb::WriteBatch batch;
            for (uint64_t end = std::min(count, index + window(values[0].size())); index < end; ++index) {
                check(batch.Put(keys(index), values[index % values.size()]));
            }

            check(db_->Write({}, &batch));
            check(db_->SyncWAL());
        }
    }

    void get(uint64_t count, const Keys &keys, uint64_t value_bytes) const {
        for (uint64_t index = 0; index < count; ++index) {
            rocksdb::PinnableSlice value;
            check(db_->Get({}, db_->DefaultColumnFamily(), keys(index), &value));
            expect_length(value.size(), value_bytes);
        }
    }

    uint64_t count_pairs(const Range &range, size_t limit = no_limit) const {
        rocksdb::Slice end = range.end.value_or("");
        rocksdb::ReadOptions options;
        if (range.end) options.iterate_upper_bound = &end;

        std::unique_ptr<rocksdb::Iterator> iterator(db_->NewIterator(options));
        uint64_t count = 0;
        iterator->Seek(range.start);
        while (iterator->Valid() && ++count < limit) iterator->Next();

        check(iterator->status());
        return count;
    }

    void erase(const Range &range) const {
        check(db_->DeleteRange({}, db_->DefaultColumnFamily(), range.start, range.end.value()));
        check(db_->SyncWAL());
    }

    void stop() const { check(db_->Close()); }

private:
    std::unique_ptr<rocksdb::DB> db_;
};

class NodeTarget {
public:
    static inline const std::string PREFIX = "node_";

    explicit NodeTarget(const LocalNodes &local, uint64_t partitions = 48)
        : cluster(options(local, partitions), open_store(local.directory(1) + "/data")) {}

    void wait_until_settled() const {
        for (auto start = Clock::now(); !is_settled(); std::this_thread::sleep_for(STATUS_INTERVAL)) {
            if (Clock::now() - start > SETTLING_TIMEOUT) throw std::runtime_error("the cluster has not settled");
        }
    }

    void put(uint64_t count, const Keys &keys, const Values &values) const {
        pipeline(count, window(values[0].size()), 0, [&](uint64_t index, Queue::Then reply) {
            cluster.propose(keys(index), values[index % values.size()], std::move(reply));
        });
    }

    void get(uint64_t count, const Keys &keys, uint64_t value_bytes) const {
        pipeline(count, window(value_bytes), value_bytes,
                 [&](uint64_t index, Queue::Then reply) { cluster.read(keys(index), "", std::move(reply)); });
    }

    uint64_t count_pairs(const Range &range, size_t limit = no_limit) const {
        Scan scan = cluster.scan(range, Direction::forward, limit);
        return static_cast<uint64_t>(std::distance(scan.begin(), scan.end()));
    }

    void erase(const Range &range) const { cluster.delete_range(range); }

    void stop() const { cluster.shutdown(); }

    const Cluster cluster;

private:
    static constexpr auto STATUS_INTERVAL = 500ms;
    static constexpr auto SETTLING_TIMEOUT = 30min;

    // The partitions divide the first 8 bytes of the keys evenly.
    static Options options(const LocalNodes &local, uint64_t partitions) {
        static_assert(std::endian::native == std::endian::little);

        Options options(1, local.directory(1) + "/log");
        options.set("listen", local.address(1)).set("initial_nodes", local.list(1)).set("replicas", "1");

        for (uint64_t number = 1; number < partitions; ++number) {
            uint64_t big_endian = std::byteswap(UINT64_MAX / partitions * number);
            options.add_split({reinterpret_cast<const char *>(&big_endian), sizeof big_endian});
        }
        return options;
    }

    bool is_settled() const try {
        return cluster.status()->cluster->is_settled;
    } catch (const Error &error) {
        if (!error.is_retryable) throw;
        return false;
    }

    static void pipeline(uint64_t count, uint64_t in_flight_max, uint64_t response_bytes, auto send) {
        auto complete = [response_bytes](const Result &result) {
            result.check();
            expect_length(result->data.size, response_bytes);
        };

        Queue queue;
        uint64_t sent = 0;
        for (uint64_t completed = 0; completed < count; completed += queue.poll()) {
            while (sent < std::min(count, completed + in_flight_max)) send(sent++, queue.then(complete));
        }
    }
};

} // namespace store_bench
