// The only way in which the store iterates. A bare iterator of RocksDB can lose an error, as read_watch.hpp explains.
#pragma once

#include "database.hpp"

namespace raftyard::rocks::detail {

// Iterates over the pairs that a range had when the cursor was created. Each move returns whether it has reached a
// pair. After a read has failed, every move throws.
class Cursor {
public:
    Cursor(const Database &database, Range range, const rocksdb::ReadOptions &options)
        : Cursor(database, database.data(), Bounds(range), options) {}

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
    bool advance(Direction direction) { return direction == Direction::forward ? advance() : retreat(); }
    // Moves to the last pair, or to the previous one.
    bool retreat() {
        if (!is_started_) return seek_to_last();
        return is_valid() && step([&] { iterator_->Prev(); });
    }
    bool seek(rocksdb::Slice stored) {
        return step([&] { iterator_->Seek(stored); });
    }
    bool seek_before(rocksdb::Slice stored) {
        return step([&] { iterator_->SeekForPrev(stored); }) && (key() != stored || retreat());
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

        if (failure_.ok() && !bounds.is_empty()) {
            ReadWatch watch(failure_);
            move();
            watch.report(iterator_->status());
            is_valid_ = iterator_->Valid();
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
