// Errors, and the conversions between the values of C and C++.
#pragma once

#include <raftyard.h>

#include <chrono>
#include <cstdint>
#include <cstdio>
#include <iterator>
#include <memory>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

namespace raftyard {

using Change = raftyard_change;
using Member = raftyard_member;
using Membership = raftyard_membership;
using PartitionEvent = raftyard_partition_event;
using Position = raftyard_position;

// The failure of a call or of a request. The fields are those of raftyard_result.
struct Error : std::runtime_error {
    Error(raftyard_code cause, const std::string &message) : runtime_error(message), code(cause) {}
    explicit Error(const raftyard_result &result)
        : runtime_error(result.message), code(result.code), is_retryable(result.is_retryable),
          is_outcome_unknown(result.is_outcome_unknown), leader(result.node), retry_after(result.retry_after_us) {}

    raftyard_code code;
    bool is_retryable = false;
    bool is_outcome_unknown = false;
    // The node that probably leads the group, or 0.
    uint64_t leader = 0;
    std::chrono::microseconds retry_after{0};
};

// The RAFTYARD_STORE_ constants describe the kinds.
enum class StoreErrorKind : uint32_t {
    corrupt = RAFTYARD_STORE_CORRUPT,
    no_space = RAFTYARD_STORE_NO_SPACE,
    bad_query = RAFTYARD_STORE_BAD_QUERY,
    bad_command = RAFTYARD_STORE_BAD_COMMAND,
    closing = RAFTYARD_STORE_CLOSING,
    partition_full = RAFTYARD_STORE_PARTITION_FULL,
};

// Throw this from any method of a store, a batch, a source or a sink, to report what went wrong. Every other exception
// is a failure without a kind.
struct StoreError : Error {
    StoreError(StoreErrorKind cause, const std::string &message)
        : Error(RAFTYARD_MACHINE_FAILED, message), kind(cause) {}

    StoreErrorKind kind;
};

inline std::string_view view(raftyard_bytes data) { return {reinterpret_cast<const char *>(data.data), data.size}; }
inline raftyard_bytes bytes(std::string_view data) { return raftyard_bytes_of(data.data(), data.size()); }

// The keys from `start` up to, but excluding, `end`. The last range has no end. A range takes over the temporary
// strings from which it is constructed, such as the result of `prefix_end`, and borrows all other keys.
struct Range {
    Range() = default;

    template <class Start = std::string_view, class End = std::optional<std::string_view>,
              std::enable_if_t<std::is_convertible_v<const Start &, std::string_view>, int> = 0,
              std::enable_if_t<std::is_convertible_v<const End &, std::optional<std::string_view>>, int> = 0>
    Range(Start &&from, End &&to) : start(from), end(to) {
        keep_if_temporary<Start>(from);
        keep_if_temporary<End>(to);
    }

    Range(const Range &other) : start(other.start), end(other.end) {
        for (const std::string &key : other.kept_) keep(key);
    }

    Range(Range &&other) noexcept : start(other.start), end(other.end) {
        for (std::string &key : other.kept_) keep(key);
    }

    Range &operator=(Range other) noexcept {
        // The new bounds may borrow from this range.
        for (std::string &key : kept_) other.keep(key);

        start = other.start;
        end = other.end;
        for (std::string &key : other.kept_) keep(key);
        return *this;
    }

    bool contains(std::string_view key) const { return key >= start && (!end || key < *end); }

    // The bounds, for `auto [start, end] = range`.
    template <size_t index> auto &get() & { return std::get<index>(std::tie(start, end)); }
    template <size_t index> auto &get() const & { return std::get<index>(std::tie(start, end)); }
    template <size_t index> auto get() && { return get<index>(); }

    std::string_view start;
    std::optional<std::string_view> end;

private:
    // `Argument` is a reference type unless the caller has passed a temporary.
    template <class Argument> void keep_if_temporary([[maybe_unused]] std::remove_reference_t<Argument> &argument) {
        using Plain = std::remove_const_t<Argument>;
        if constexpr (std::is_same_v<Plain, std::string>) {
            keep(argument);
        } else if constexpr (std::is_same_v<Plain, std::optional<std::string>>) {
            if (argument) keep(*argument);
        }
    }

    // Takes over `source` if a bound points into it, or copies it if it is constant. The bounds must then follow,
    // because even a move changes the address of a short string's bytes.
    template <class String> void keep(String &source) {
        if (source.empty()) return;

        auto from = offset_in(source, start);
        auto to = end ? offset_in(source, *end) : std::nullopt;
        if (!from && !to) return;

        const std::string &kept = kept_[from ? 0 : 1] = std::move(source);
        if (from) start = {kept.data() + *from, start.size()};
        if (to) end.emplace(kept.data() + *to, end->size());
    }

    static std::optional<size_t> offset_in(const std::string &source, std::string_view key) {
        size_t offset = reinterpret_cast<uintptr_t>(key.data()) - reinterpret_cast<uintptr_t>(source.data());
        return offset < source.size() ? std::optional(offset) : std::nullopt;
    }

    std::string kept_[2];
};

inline Range view(const raftyard_range &range) {
    return {view(range.start), range.has_end ? std::optional(view(range.end)) : std::nullopt};
}

// A borrowed array of a callback. Its items are converted while you iterate, so that a batch needs no allocation.
template <class Item, class Raw> class Items {
public:
    struct Iterator {
        using iterator_category = std::input_iterator_tag;
        using value_type = Item;
        using difference_type = std::ptrdiff_t;
        using pointer = void;
        using reference = Item;

        const Raw *raw;
        raftyard_output *output;

        Item operator*() const { return Item(*raw, output); }
        Iterator &operator++() {
            ++raw;
            return *this;
        }
        Iterator operator++(int) { return {raw++, output}; }
        bool operator==(const Iterator &other) const { return raw == other.raw; }
        bool operator!=(const Iterator &other) const { return raw != other.raw; }
    };

    Items(const Raw *first, size_t count, raftyard_output *output) : first_(first), count_(count), output_(output) {}

    Iterator begin() const { return {first_, output_}; }
    Iterator end() const { return {first_ + count_, output_}; }
    size_t size() const { return count_; }
    bool empty() const { return count_ == 0; }
    Item operator[](size_t index) const { return Item(first_[index], output_); }
    Item back() const { return (*this)[count_ - 1]; }

private:
    const Raw *first_;
    size_t count_;
    raftyard_output *output_;
};

namespace detail {

template <auto free> struct Free {
    template <class T> void operator()(T *handle) const { free(handle); }
};
template <class T, auto free> using Handle = std::unique_ptr<T, Free<free>>;

inline void check(raftyard_code code) {
    if (code != RAFTYARD_OK) throw Error(code, raftyard_last_error());
}

// Calls a function whose last argument receives a new handle.
template <class T, class Function, class... Arguments> T *create(Function function, Arguments... arguments) {
    T *handle = nullptr;
    check(function(arguments..., &handle));
    return handle;
}

inline const char *text(const std::string &string) {
    if (string.find('\0') == std::string::npos) return string.c_str();
    throw Error(RAFTYARD_INVALID_ARGUMENT, "a name, path or option contains a null character; remove it");
}

inline uint64_t microseconds(std::chrono::microseconds duration) {
    if (duration.count() >= 0) return static_cast<uint64_t>(duration.count());
    throw Error(RAFTYARD_INVALID_ARGUMENT, "a duration is negative; pass zero or more");
}

template <class Pointer> Pointer required(Pointer pointer, const char *name) {
    if (!pointer) throw Error(RAFTYARD_INVALID_ARGUMENT, std::string(name) + " must not be null");
    return pointer;
}

// Describes the exception that is being handled. The text is valid until the caller's handler ends.
inline const char *current_message() noexcept {
    try {
        throw;
    } catch (const std::exception &error) {
        return error.what();
    } catch (...) {
        return "an exception that is not a std::exception";
    }
}

// Runs the body of a callback, and turns an exception into a failure. A body that returns false declines.
template <class Body> raftyard_code guard(raftyard_output *output, Body body) noexcept {
    try {
        if constexpr (std::is_void_v<decltype(body())>) {
            body();
            return RAFTYARD_OK;
        } else {
            return body() ? RAFTYARD_OK : RAFTYARD_DECLINED;
        }
    } catch (const StoreError &error) {
        return raftyard_output_fail_as(output, static_cast<uint32_t>(error.kind), error.what());
    } catch (...) {
        return raftyard_output_fail(output, current_message());
    }
}

// Runs the body of a callback that cannot report a failure.
template <class Body> void notify(const char *name, Body body) noexcept {
    try {
        body();
    } catch (...) {
        std::fprintf(stderr, "raftyard: ignoring an exception from %s: %s\n", name, current_message());
    }
}

inline void write(raftyard_output *output, std::string_view data) {
    if (!data.empty()) raftyard_output_write(output, bytes(data));
}

inline bool write_optional(raftyard_output *output, const std::optional<std::string> &data) {
    if (data) write(output, *data);
    return data.has_value();
}

template <class T> T &as(void *state) { return *static_cast<T *>(state); }
template <class T> void destroy(void *state) noexcept { delete static_cast<T *>(state); }

} // namespace detail
} // namespace raftyard

template <> struct std::tuple_size<raftyard::Range> : std::integral_constant<size_t, 2> {};
template <> struct std::tuple_element<0, raftyard::Range> {
    using type = std::string_view;
};
template <> struct std::tuple_element<1, raftyard::Range> {
    using type = std::optional<std::string_view>;
};
