// The only way in which the store iterates. A bare iterator of RocksDB can lose an error, as read_watch.hpp explains.
#pragma once

#include "database.hpp"

#include <rocksdb/utilities/write_batch_with_index.h>

namespace raftyard::rocks::detail {

// Iterates over the pairs that a range had when the cursor was created. Each move returns whether it has reached a
// pair. After a read has failed, every move throws.
class Cursor {
public:
    // With `batch`, the cursor also sees the writes of that batch.
    Cursor(const Database &database, Range range, const rocksdb::ReadOptions &options,
           rocksdb::WriteBatchWithIndex *batch = nullptr)
        : Cursor(database, database.data(), Bounds(range), options) {
        if (batch) iterator_.reset(batch->NewIteratorWithBase(database.data(), iterator_.release()));
    }

    Cursor(const Database &database, rocksdb::ColumnFamilyHandle *family, Bounds range, rocksdb::ReadOptions options)
        : bounds(std::move(range)), database_(database) {
        options.iterate_lower_bound = &start_;
        options.iterate_upper_bound = &end_;
#if ROCKSDB_MAJOR < 9
        options.table_filter = ReadWatch::on_table_opened;
#endif

        ReadWatch watch(failure_);
        iterator_.reset(database->NewIterator(options, family));
    }

    // The iterator points to the bounds.
    Cursor(Cursor &&) = delete;

    // Moves to the first pair, or to the next one.
    bool advance() {
        if (!is_started_) return seek(start_);
        return is_valid() && step([&] { iterator_->Next(); });
    }
    bool retreat() {
        return is_valid() && step([&] { iterator_->Prev(); });
    }
    bool seek(rocksdb::Slice stored) {
        return step([&] { iterator_->Seek(stored); });
    }
    bool seek_to_last() {
        return step([&] { iterator_->SeekToLast(); });
    }

    bool is_valid() const {
        if (!failure_.ok()) database_.check_read(failure_);
        return is_valid_;
    }

    rocksdb::Slice key() const { return iterator_->key(); }
    rocksdb::Slice value() const { return iterator_->value(); }
    size_t pair_bytes() const { return user_key(key()).size() + value().size(); }

    const Bounds bounds;

private:
    template <class Move> bool step(Move move) {
        is_started_ = true;

        if (failure_.ok()) {
            ReadWatch watch(failure_);
            move();
            watch.report(iterator_->status());
            // The iterator of a batch ignores the bounds.
            is_valid_ = iterator_->Valid() && key().compare(end_) < 0;
        }
        return is_valid();
    }

    const Database &database_;
    const rocksdb::Slice start_{bounds.start};
    const rocksdb::Slice end_{bounds.end};
    std::unique_ptr<rocksdb::Iterator> iterator_;
    rocksdb::Status failure_;
    bool is_started_ = false;
    bool is_valid_ = false;
};

// Background work must not evict the blocks that requests need.
inline rocksdb::ReadOptions uncached() {
    rocksdb::ReadOptions options;
    options.fill_cache = false;
    return options;
}

} // namespace raftyard::rocks::detail
