// The access that a command or a query has to the keys of its partition.
#pragma once

#include "changes.hpp"
#include "writes_hash.hpp"

#include <functional>

namespace raftyard::rocks {

namespace detail {
class Batch;

struct OutsidePartition : std::out_of_range {
    OutsidePartition()
        : out_of_range("the request reaches beyond its partition; keep keys that belong together in one unit with the "
                       "store's function for units, or stay within the request's range") {}
};

struct PartitionFull : StoreError {
    PartitionFull()
        : StoreError(StoreErrorKind::partition_full, "the partition is full, and accepts only deletions; delete data, "
                                                     "enlarge the volumes, or add nodes") {}
};
} // namespace detail

// A consistent view of one partition, which is valid until your function returns. Any access beyond the request's range
// causes std::out_of_range, and a failure of RocksDB causes an `Error`. Both fail the request even if they are caught.
class View {
public:
    View(const detail::Database &database, Range range, const rocksdb::Snapshot *snapshot, bool is_checked = true)
        : database_(database), range_(range), snapshot_(snapshot), is_checked_(is_checked) {}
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

    // Visits the pairs in `range`, until `visit` returns false. The key and the value are valid during that call. In a
    // command, `visit` may write, and the scan sees the writes to the keys that it has not reached yet. The scan fails
    // if it starts outside the partition, or reaches the partition's boundary before the end of `range`.
    void scan(const Range &range, Direction direction, const PairVisitor &visit) const {
        bool is_forward = direction == Direction::forward;
        if (is_forward ? reaches_below(range) : reaches_above(range)) reject_access();

        auto visit_all = [&](auto &&cursor) {
            while (access([&] { return cursor.advance(direction); })) {
                if (!visit(detail::user_key(cursor.key()), cursor.value().ToStringView())) return false;
            }
            return true;
        };

        detail::Cursor stored(database_, database_.data(), confined(range), options());
        bool wants_more = changes_ ? visit_all(detail::MergedCursor(stored, *changes_)) : visit_all(stored);

        if (wants_more && (is_forward ? reaches_above(range) : reaches_below(range))) reject_access();
    }

    // Scans forwards to the end of the partition, for programs of release 0.1.5. It must succeed there, because they
    // continue in the next partition. The store cannot distinguish that from a scan that a split has cut.
    [[deprecated("this scan misses keys after a split; pass a range, such as {prefix, raftyard::prefix_end(prefix)}")]]
    void scan(std::string_view from, const PairVisitor &visit) const {
        if (is_checked_ && range_.end && from > *range_.end) reject_access();
        scan({from, range_.end}, Direction::forward, visit);
    }

private:
    friend class Store;
    friend class Transaction;
    friend class detail::Batch;

    // Runs the application's function. If RocksDB has failed meanwhile, the function has seen other data than on the
    // other replicas, so that failure replaces its response or its own exception. So does an access beyond the
    // partition.
    template <class Function> std::string run(Function function) const {
        try {
            std::string response = function();
            if (!failure_ && !has_left_partition_) return response;
        } catch (...) {
            if (!failure_ && (!has_left_partition_ || detail::is_local_failure())) throw;
        }

        if (failure_) std::rethrow_exception(failure_);
        throw detail::OutsidePartition();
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
        if (!range_.contains(key)) reject_access();
        return key;
    }

    [[noreturn]] void reject_access() const {
        // The function of an unchecked command may have stored this text on another replica.
        const char *unchecked = "a key is outside the request's partition; check it with range.contains first";
        if (!is_checked_) throw std::out_of_range(unchecked);

        has_left_partition_ = true;
        throw detail::OutsidePartition();
    }

    // The ranges of an unchecked command are cut to the partition, as on the replicas that have already applied it.
    bool is_checked(const Range &range) const { return is_checked_ && (!range.end || range.start < *range.end); }
    bool reaches_below(const Range &range) const { return is_checked(range) && range.start < range_.start; }
    bool reaches_above(const Range &range) const {
        return is_checked(range) && range_.end && (!range.end || *range.end > *range_.end);
    }

    detail::Bounds confined(const Range &range) const {
        return detail::Bounds(range).intersection(detail::Bounds(range_));
    }

    rocksdb::ReadOptions options() const {
        rocksdb::ReadOptions read_options;
        read_options.snapshot = snapshot_;
        return read_options;
    }

    const detail::Database &database_;
    Range range_;
    const rocksdb::Snapshot *snapshot_;
    const bool is_checked_;
    detail::Changes *changes_ = nullptr;
    mutable std::atomic<bool> has_left_partition_{false};
    mutable std::atomic<bool> has_failed_{false};
    mutable std::exception_ptr failure_;
};

// The atomic writes of a command. Its reads see those writes, and the writes of all earlier commands.
class Transaction : public View {
public:
    Transaction(const detail::Database &database, Range range, detail::Changes &changes, bool is_checked = true,
                bool is_full = false)
        : View(database, range, nullptr, is_checked), is_full_(is_full) {
        changes_ = &changes;
    }

    // Throws a `StoreError` if the partition is full. The command then fails even if that exception is caught.
    void put(std::string_view key, std::string_view value) {
        hash_.add(detail::WritesHash::PUT, checked_key(key), value);
        if (is_full_) {
            needs_space_ = true;
            throw detail::PartitionFull();
        }

        access([&] { changes_->put(key, value); });
    }

    void erase(std::string_view key) {
        hash_.add(detail::WritesHash::ERASE, checked_key(key));
        access([&] { changes_->erase(key); });
    }

    // Deletes the pairs in `range`. The time and the memory that it needs are bounded for any range.
    void erase_range(const Range &range) {
        if (reaches_below(range) || reaches_above(range)) reject_access();

        detail::Bounds bounds = confined(range);
        hash_.add(detail::WritesHash::ERASE_RANGE, bounds.start, bounds.end);
        access([&] { changes_->erase_range(bounds); });
    }

private:
    friend class detail::Batch;

    detail::WritesHash hash_;
    const bool is_full_;
    bool needs_space_ = false;
};

// Applies a command deterministically, and returns its response. An exception undoes the command, and fails only its
// request. A failure of RocksDB, of the operating system or of an allocation stops this node's replica instead.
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
        Transaction transaction(database_, command.range, changes_, command.is_checked, command.is_full);
        changes_.set_savepoint();

        try {
            std::string response = transaction.run([&] { return apply_(command, transaction); });
            if (transaction.needs_space_) throw PartitionFull();

            writes_hash_ = transaction.hash_.value();
            return response;
        } catch (...) {
            if (!command.is_checked || transaction.failure_ || is_local_failure()) throw;

            changes_.roll_back();
            if (transaction.needs_space_) throw PartitionFull();
            throw StoreError(StoreErrorKind::bad_command, raftyard::detail::current_message());
        }
    }

    uint64_t writes_hash() const override { return writes_hash_; }
    size_t written_bytes() const override { return changes_.bytes(); }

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
    uint64_t writes_hash_ = 0;
};

} // namespace detail
} // namespace raftyard::rocks
