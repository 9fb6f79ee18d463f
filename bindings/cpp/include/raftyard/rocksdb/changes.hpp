// The writes of a batch that is not committed yet. RocksDB's own indexed batch does not support range deletions.
#pragma once

#include "cursor.hpp"

#include <map>
#include <memory_resource>

namespace raftyard::rocks::detail {

// A range within these limits is deleted key by key. Each range deletion slows down the reads of its memtable, and
// causes a compaction of its table.
inline constexpr size_t SMALL_RANGE_PAIRS_MAX = 256;
inline constexpr size_t SMALL_RANGE_BYTES_MAX = 64 << 10;
inline constexpr size_t SMALL_RANGE_SKIPS_MAX = 1024;

// `put` and `erase` take the application's keys, and all other keys are stored keys. The keys and the values stay valid
// as long as this object, even if they are overwritten.
class Changes {
public:
    // A key without a value is deleted.
    using Change = std::pair<const std::string_view, std::optional<std::string_view>>;

    explicit Changes(const Database &database) : database_(database) {}

    void put(std::string_view key, std::string_view value) { set(copy_key(key), copy(value)); }
    void erase(std::string_view key) { set(copy_key(key), std::nullopt); }

    // Returns whether it has used a range deletion.
    bool erase_range(const Bounds &bounds) {
        if (bounds.is_empty()) return false;

        for (auto pair = pairs_.lower_bound(bounds.start); pair != pairs_.end() && pair->first < bounds.end;) {
            undo_log_.push_back({pair->first, pair->second, true});
            pair = pairs_.erase(pair);
        }

        auto keys = keys_of_small_range(bounds);
        if (!keys) {
            add_deleted_range(bounds);
            return true;
        }

        for (const auto &key : *keys) erase(key);
        return false;
    }

    // Includes the changes that were overwritten or undone, because they still use memory.
    size_t bytes() const { return copied_bytes_; }

    // Starts a command, whose changes `roll_back` undoes.
    void set_savepoint() {
        undo_log_.clear();
        saved_deleted_.reset();
    }

    void roll_back() {
        for (auto step = undo_log_.rbegin(); step != undo_log_.rend(); ++step) {
            if (step->has_existed) pairs_.insert_or_assign(step->key, step->value);
            else pairs_.erase(step->key);
        }
        if (saved_deleted_) deleted_ = std::move(*saved_deleted_);

        set_savepoint();
    }

    const Change *find(std::string_view key) const {
        auto found = pairs_.find(key);
        return found == pairs_.end() ? nullptr : &*found;
    }

    const Change *first_in(const Bounds &bounds, Direction direction) const {
        auto first = pairs_.lower_bound(bounds.start);
        if (first == pairs_.end() || first->first >= bounds.end) return nullptr;

        return direction == Direction::forward ? &*first : &*std::prev(pairs_.lower_bound(bounds.end));
    }

    // A deleted range hides only the pairs of the database. The batch's own pairs in that range are newer.
    const Bounds *deleted_range_at(std::string_view key) const {
        auto found = deleted_.upper_bound(key);
        return found != deleted_.end() && found->second.start <= key ? &found->second : nullptr;
    }

    // `cleared` lists the deleted ranges that have no new pairs, and may therefore be purged.
    void commit(Records records, const std::vector<Bounds> &cleared = {}) const {
        rocksdb::WriteBatch batch(copied_bytes_);
        for (const auto &[end, bounds] : deleted_) check(batch.DeleteRange(database_.data(), bounds.start, end));

        auto add = [&](rocksdb::ColumnFamilyHandle *family, auto key, auto value) {
            check(value ? batch.Put(family, key, *value) : batch.Delete(family, key));
        };
        for (auto [key, value] : pairs_) add(database_.data(), key, value);
        for (auto [key, value] : records) add(database_.records(), key, value);

        uint64_t last_table = deleted_.empty() ? 0 : database_.dead_ranges().last_table();
        database_.write(batch, cleared);

        for (const auto &[end, bounds] : deleted_) {
            database_.dead_ranges().add(bounds, last_table);
            database_.reclaimer().note_deleted_range(bounds);
        }
    }

private:
    // Disjoint ranges, by their ends.
    using DeletedRanges = std::map<std::string, Bounds, std::less<>>;

    // The entry that `pairs_` had for a key.
    struct UndoStep {
        std::string_view key;
        std::optional<std::string_view> value;
        bool has_existed;
    };

    void set(std::string_view key, std::optional<std::string_view> value) {
        auto [pair, is_new] = pairs_.try_emplace(key);
        undo_log_.push_back({key, pair->second, !is_new});
        pair->second = value;
    }

    std::string_view copy_key(std::string_view key) { return copy(key, DATA_PREFIX); }

    std::string_view copy(std::string_view bytes, std::string_view prefix = {}) {
        size_t size = prefix.size() + bytes.size();
        auto *target = static_cast<char *>(memory_.allocate(size + 1, 1));
        prefix.copy(target, prefix.size());
        bytes.copy(target + prefix.size(), bytes.size());

        // RocksDB also stores a tag and a length.
        copied_bytes_ += size + 4;
        return {target, size};
    }

    std::optional<std::vector<std::string>> keys_of_small_range(const Bounds &bounds) const try {
        if (!database_.corrupt_tables(bounds).empty()) return std::nullopt;

        rocksdb::ReadOptions options;
        options.max_skippable_internal_keys = SMALL_RANGE_SKIPS_MAX;
        Cursor cursor(database_, database_.data(), bounds, options);

        std::vector<std::string> keys;
        for (size_t size = 0; cursor.advance();) {
            size += cursor.pair_bytes();
            if (size > SMALL_RANGE_BYTES_MAX || keys.size() == SMALL_RANGE_PAIRS_MAX) return std::nullopt;
            keys.emplace_back(user_key(cursor.key()));
        }
        return keys;
    } catch (const Error &) {
        // The range has too many obsolete pairs or is unreadable, and a range deletion need not read it.
        return std::nullopt;
    }

    void add_deleted_range(Bounds bounds) {
        if (!saved_deleted_) saved_deleted_ = deleted_;

        auto other = deleted_.lower_bound(bounds.start);
        while (other != deleted_.end() && other->second.start <= bounds.end) {
            bounds.start = std::min(bounds.start, other->second.start);
            bounds.end = std::max(bounds.end, other->second.end);
            other = deleted_.erase(other);
        }
        deleted_.emplace(bounds.end, bounds);
    }

    const Database &database_;
    std::pmr::monotonic_buffer_resource memory_;
    size_t copied_bytes_ = 0;
    std::pmr::map<std::string_view, std::optional<std::string_view>> pairs_{&memory_};
    DeletedRanges deleted_;
    std::pmr::vector<UndoStep> undo_log_{&memory_};
    std::optional<DeletedRanges> saved_deleted_;
};

// Iterates over the pairs of the database and of a batch together. The batch may change between two steps.
class MergedCursor {
public:
    MergedCursor(Cursor &stored, const Changes &changes)
        : stored_(stored), changes_(changes), remaining_(stored.bounds) {}

    // All calls must have the same direction.
    bool advance(Direction direction) {
        bool is_forward = direction == Direction::forward;
        do {
            bool has_stored = find_stored(direction);
            std::string_view stored_key = has_stored ? stored_.key().ToStringView() : "";
            const auto *change = changes_.first_in(remaining_, direction);

            if (change && (!has_stored || (is_forward ? change->first <= stored_key : change->first >= stored_key))) {
                current_ = *change;
            } else if (has_stored) {
                current_ = {stored_key, stored_.value().ToStringView()};
            } else {
                return false;
            }

            must_advance_ = current_.first == stored_key;
            if (is_forward) remaining_.start.assign(current_.first).push_back('\0');
            else remaining_.end = current_.first;
        } while (!current_.second);

        return true;
    }

    rocksdb::Slice key() const { return current_.first; }
    rocksdb::Slice value() const { return *current_.second; }

private:
    // Moves to the database's next pair that is not in a deleted range.
    bool find_stored(Direction direction) {
        if (must_advance_) stored_.advance(direction);

        while (stored_.is_valid()) {
            const Bounds *deleted = changes_.deleted_range_at(stored_.key().ToStringView());
            if (!deleted) return true;

            direction == Direction::forward ? stored_.seek(deleted->end) : stored_.seek_before(deleted->start);
        }
        return false;
    }

    Cursor &stored_;
    const Changes &changes_;
    Bounds remaining_;
    std::pair<std::string_view, std::optional<std::string_view>> current_;
    bool must_advance_ = true;
};

} // namespace raftyard::rocks::detail
