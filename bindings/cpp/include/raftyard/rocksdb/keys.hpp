// The keys under which the database stores the application's pairs.
#pragma once

#include "../values.hpp"

#include <rocksdb/slice.h>

namespace raftyard::rocks::detail {

// A range deletion needs an end, so all of the application's keys get a prefix that has a successor.
inline constexpr char DATA_PREFIX[] = "d";
inline constexpr char DATA_END[] = "e";

inline std::string stored_key(std::string_view key) { return std::string(DATA_PREFIX).append(key); }
inline std::string_view user_key(rocksdb::Slice stored) { return stored.ToStringView().substr(1); }

// A range of stored keys.
struct Bounds {
    explicit Bounds(const Range &range)
        : start(stored_key(range.start)), end(range.end ? stored_key(*range.end) : DATA_END) {}
    Bounds(std::string first, std::string limit) : start(std::move(first)), end(std::move(limit)) {}

    bool is_empty() const { return start >= end; }
    Bounds intersection(const Bounds &other) const { return {std::max(start, other.start), std::min(end, other.end)}; }

    std::string start, end;
};

} // namespace raftyard::rocks::detail
