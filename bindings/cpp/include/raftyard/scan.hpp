// The iterator over the pages of a scan. docs/library/ranges.md has the guarantees.
#pragma once

#include "partition_store.hpp"
#include "requests.hpp"

namespace raftyard {

// The limit of a scan that returns all pairs in its range.
inline constexpr size_t no_limit = SIZE_MAX;

// Returns the end of the range of all keys that start with `prefix`.
inline std::optional<std::string> prefix_end(std::string_view prefix) {
    size_t last = prefix.find_last_not_of('\xff');
    if (last == prefix.npos) return std::nullopt;

    std::string end(prefix.substr(0, last + 1));
    end.back() = static_cast<char>(static_cast<unsigned char>(end.back()) + 1);
    return end;
}

// The keys and values in a range, for a range-based `for` loop. Get it from `Cluster::scan`, and use it only while that
// node exists. Advancing may block to read a page, and throws that request's `Error`.
class [[nodiscard]] Scan {
public:
    // A key and its value, which are valid until the scan advances.
    using Pair = std::pair<std::string_view, std::string_view>;

    struct Iterator {
        using iterator_category = std::input_iterator_tag;
        using value_type = Pair;
        using difference_type = std::ptrdiff_t;
        using pointer = const Pair *;
        using reference = const Pair &;

        Scan *scan = nullptr;
        std::optional<Pair> pair;

        reference operator*() const { return *pair; }
        pointer operator->() const { return &*pair; }
        Iterator &operator++() {
            pair = scan->next();
            return *this;
        }
        void operator++(int) { ++*this; }
        bool operator==(const Iterator &other) const { return pair.has_value() == other.pair.has_value(); }
        bool operator!=(const Iterator &other) const { return !(*this == other); }
    };

    // A second loop continues where the first loop has stopped.
    Iterator begin() { return {this, next()}; }
    Iterator end() { return {this, std::nullopt}; }

    // Returns the next pair, or nothing at the end of the range or at the limit.
    std::optional<Pair> next() {
        if (limit_ == 0) return std::nullopt;

        while (!page_ || position_ == page().count) {
            if (!rest()) return std::nullopt;

            page_ = read_page_(*rest(), limit_);
            position_ = 0;
            if (page().count == 0) set_rest(view(page().rest));
        }

        const raftyard_pair &pair = page().pairs[position_++];
        --limit_;
        if (position_ == page().count) set_rest(view(page().rest));
        else if (direction_ == Direction::forward) start_.assign(view(pair.key)).push_back('\0');
        else end_ = view(pair.key);

        return Pair(view(pair.key), view(pair.value));
    }

    // Returns the part of the range whose pairs have not been returned, or nothing if the scan is complete. A new scan
    // of that range continues after a limit or an error. The range is valid until the scan advances.
    std::optional<Range> rest() const {
        Range range{start_, end_};
        return range.contains(range.start) ? std::optional(range) : std::nullopt;
    }

private:
    friend class Cluster;
    using ReadPage = std::function<Result(Range, size_t)>;

    Scan(const Range &range, Direction direction, size_t limit, ReadPage read_page)
        : read_page_(std::move(read_page)), direction_(direction), limit_(limit) {
        set_rest(range);
    }

    const raftyard_page &page() const { return *(*page_)->page; }

    void set_rest(const Range &range) {
        start_ = range.start;
        end_ = range.end;
    }

    ReadPage read_page_;
    Direction direction_;
    size_t limit_;
    std::string start_;
    std::optional<std::string> end_;
    std::optional<Result> page_;
    size_t position_ = 0;
};

namespace detail {

inline raftyard_range lend(const Range &range) {
    return {bytes(range.start), bytes(range.end.value_or("")), range.end.has_value()};
}

} // namespace detail
} // namespace raftyard
