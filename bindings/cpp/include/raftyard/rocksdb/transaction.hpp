// The access that a command or a query has to the keys of its partition.
#pragma once

#include "changes.hpp"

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
        std::string stored = detail::stored_key(checked_key(key));
        if (changes_) {
            if (const auto *change = changes_->find(stored)) return std::optional<std::string>(change->second);
            if (changes_->deleted_range_at(stored)) return std::nullopt;
        }

        std::string value;
        auto status = database_->Get(options(), database_.data(), stored, &value);
        if (status.IsNotFound()) return std::nullopt;
        check(status);
        return value;
    }

    // Visits the partition's pairs in `range`, until `visit` returns false. The key and the value are valid during that
    // call. In a command, `visit` may write, and the scan sees the writes to the keys that it has not reached yet.
    void scan(Range range, Direction direction, const PairVisitor &visit) const {
        auto visit_all = [&](auto &&cursor) {
            auto advance = [&] { return access([&] { return cursor.advance(direction); }); };
            while (advance() && visit(detail::user_key(cursor.key()), cursor.value().ToStringView())) {}
        };

        detail::Cursor stored(database_, database_.data(), confined(range), options());
        changes_ ? visit_all(detail::MergedCursor(stored, *changes_)) : visit_all(stored);
    }

    // Scans forwards, from the first key that is at least `from` to the end of the partition.
    void scan(std::string_view from, const PairVisitor &visit) const { scan({from, {}}, Direction::forward, visit); }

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

    std::string_view checked_key(std::string_view key) const {
        if (range_.contains(key)) return key;
        throw detail::OutsidePartition("a key is outside the request's partition; check it with range.contains first");
    }

    detail::Bounds confined(Range range) const { return detail::Bounds(range).intersection(detail::Bounds(range_)); }

    rocksdb::ReadOptions options() const {
        rocksdb::ReadOptions read_options;
        read_options.snapshot = snapshot_;
        return read_options;
    }

    const detail::Database &database_;
    Range range_;
    const rocksdb::Snapshot *snapshot_;
    detail::Changes *changes_ = nullptr;
    mutable std::atomic<bool> has_failed_{false};
    mutable std::exception_ptr failure_;
};

// The atomic writes of a command. Its reads see those writes, and the writes of all earlier commands.
class Transaction : public View {
public:
    Transaction(const detail::Database &database, Range range, detail::Changes &changes)
        : View(database, range, nullptr) {
        changes_ = &changes;
    }

    void put(std::string_view key, std::string_view value) { changes_->put(checked_key(key), value); }
    void erase(std::string_view key) { changes_->erase(checked_key(key)); }
    // Deletes the partition's pairs in `range`. The time and the memory that it needs are bounded for any range.
    void erase_range(Range range) { changes_->erase_range(confined(range)); }
};

// Applies a command deterministically, and returns its response. An exception stops the replicas of the whole batch.
using Apply = std::function<std::string(const Request &, Transaction &)>;
// Returns the response to a query. An exception fails only that query.
using Query = std::function<std::string(const Request &, const View &)>;
// Returns the length of the prefix that names a key's unit, or 0. docs/library/keys.md has the rules.
using UnitLength = std::function<size_t(std::string_view)>;

namespace detail {

class Batch : public WriteBatch {
public:
    Batch(const Database &database, const Apply &function) : database_(database), apply_(function) {}

    std::string apply(const Request &command) override {
        Transaction transaction(database_, command.range, changes_);
        return transaction.run([&] { return apply_(command, transaction); });
    }

    void clear(Range range) override {
        Bounds bounds(range);
        if (changes_.erase_range(bounds)) cleared_.push_back(bounds);
    }

    void commit(Records records) override { changes_.commit(records, cleared_); }

private:
    const Database &database_;
    const Apply &apply_;
    Changes changes_{database_};
    std::vector<Bounds> cleared_;
};

} // namespace detail
} // namespace raftyard::rocks
