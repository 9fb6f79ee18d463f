// The access that a command or a query has to the keys of its partition.
#pragma once

#include "cursor.hpp"

#include <rocksdb/utilities/write_batch_with_index.h>

#include <functional>

namespace raftyard::rocks {

namespace detail {
class Batch;

struct OutsidePartition : std::out_of_range {
    using out_of_range::out_of_range;
};
} // namespace detail

// A consistent view of one partition, which is valid until your function returns. A key outside the request's range
// causes std::out_of_range. A failure of RocksDB causes an `Error`, which fails the request even if it is caught.
class View {
public:
    View(const detail::Database &database, Range range, const rocksdb::Snapshot *snapshot)
        : database_(database), range_(range), snapshot_(snapshot) {}
    View(const View &) = delete;

    std::optional<std::string> get(std::string_view key) const {
        std::string value, stored = checked_key(key);
        auto status = batch_ ? batch_->GetFromBatchAndDB(database_.get(), options(), database_.data(), stored, &value)
                             : database_->Get(options(), database_.data(), stored, &value);
        if (status.IsNotFound()) return std::nullopt;
        check(status);
        return value;
    }

    // Visits the partition's pairs in order, starting at the first key that is at least `from`, until `visit` returns
    // false. The key and the value are valid during that call. In a command, `visit` may write.
    void scan(std::string_view from, const std::function<bool(std::string_view, std::string_view)> &visit) const {
        from = std::max(from, range_.start);
        if (!range_.contains(from)) return;

        detail::Cursor cursor(database_, {from, range_.end}, options(), batch_);
        auto advance = [&] { return access([&] { return cursor.advance(); }); };
        if (!batch_) {
            while (advance() && visit(detail::user_key(cursor.key()), cursor.value().ToStringView())) {}
            return;
        }

        for (bool has_pair = advance(); has_pair;) {
            // A write invalidates both the position of the iterator and the memory of its pair.
            std::string key = cursor.key().ToString();
            std::string value = cursor.value().ToString();
            auto writes = batch_->GetWriteBatch()->Count();
            if (!visit(detail::user_key(key), value)) return;

            bool has_written = writes != batch_->GetWriteBatch()->Count();
            has_pair = has_written ? access([&] { return cursor.seek(key + '\0'); }) : advance();
        }
    }

private:
    friend class Store;
    friend class Transaction;
    friend class detail::Batch;

    // Runs the application's function. If RocksDB has failed meanwhile, the function has seen other data than on the
    // other replicas, so that failure replaces its response or its own exception.
    template <class Function> std::string run(Function function) const {
        try {
            std::string response = function();
            if (!failure_) return response;
        } catch (...) {
            if (!failure_) throw;
        }
        std::rethrow_exception(failure_);
    }

    template <class Call> std::invoke_result_t<Call> access(Call call) const {
        try {
            return call();
        } catch (...) {
            // A query may share its view between threads.
            if (!has_failed_.exchange(true)) failure_ = std::current_exception();
            throw;
        }
    }

    void check(const rocksdb::Status &status) const {
        if (!status.ok()) access([&] { database_.check_read(status); });
    }

    std::string checked_key(std::string_view key) const {
        if (range_.contains(key)) return detail::stored_key(key);
        throw detail::OutsidePartition("a key is outside the request's partition; check it with range.contains first");
    }

    rocksdb::ReadOptions options() const {
        rocksdb::ReadOptions read_options;
        read_options.snapshot = snapshot_;
        return read_options;
    }

    const detail::Database &database_;
    Range range_;
    const rocksdb::Snapshot *snapshot_;
    rocksdb::WriteBatchWithIndex *batch_ = nullptr;
    mutable std::atomic<bool> has_failed_{false};
    mutable std::exception_ptr failure_;
};

// The atomic writes of a command. Its reads see those writes, and the writes of all earlier commands.
class Transaction : public View {
public:
    Transaction(const detail::Database &database, Range range, rocksdb::WriteBatchWithIndex &batch)
        : View(database, range, nullptr) {
        batch_ = &batch;
    }

    void put(std::string_view key, std::string_view value) {
        check(batch_->Put(database_.data(), checked_key(key), value));
    }
    void erase(std::string_view key) { check(batch_->Delete(database_.data(), checked_key(key))); }
};

// Applies a command deterministically, and returns its response. An exception stops the replicas of the whole batch.
using Apply = std::function<std::string(const Request &, Transaction &)>;
// Returns the response to a query. An exception fails only that query.
using Query = std::function<std::string(const Request &, const View &)>;

namespace detail {

class Batch : public WriteBatch {
public:
    Batch(const Database &database, const Apply &function) : database_(database), apply_(function) {}

    std::string apply(const Request &command) override {
        Transaction transaction(database_, command.range, indexed_);
        return transaction.run([&] { return apply_(command, transaction); });
    }

    void clear(Range range) override {
        const Bounds &bounds = cleared_.emplace_back(range);
        reclaims_ |= database_.is_worth_reclaiming(bounds);
        check(batch_.DeleteRange(database_.data(), bounds.start, bounds.end));
    }

    void commit(Records records) override {
        for (auto [key, value] : records) {
            check(value ? batch_.Put(database_.records(), key, *value) : batch_.Delete(database_.records(), key));
        }
        database_.write(batch_, cleared_);
        if (!reclaims_) return;
        // A range deletion triggers a compaction only once it is in a table.
        rocksdb::FlushOptions in_background;
        in_background.wait = false;
        in_background.allow_write_stall = true;
        // The batch is written, so it must not fail now. While RocksDB stalls its writers, it rejects this request, and
        // a later flush frees the space.
        database_->Flush(in_background, database_.data()).PermitUncheckedError();
    }

private:
    const Database &database_;
    const Apply &apply_;
    rocksdb::WriteBatchWithIndex indexed_{rocksdb::BytewiseComparator(), 0, /*overwrite_key=*/true};
    // The writes that no command reads bypass the index.
    rocksdb::WriteBatch &batch_ = *indexed_.GetWriteBatch();
    std::vector<Bounds> cleared_;
    bool reclaims_ = false;
};

} // namespace detail
} // namespace raftyard::rocks
