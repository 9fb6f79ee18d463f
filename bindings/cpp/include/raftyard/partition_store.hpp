// Storage for the partitions of a `Cluster`. <raftyard/rocksdb.hpp> has a ready-made implementation.
#pragma once

#include "snapshots.hpp"

#include <atomic>
#include <functional>

namespace raftyard {

// A command or a query. The fields are those of raftyard_request, and are valid until the call returns.
struct Request {
    std::string_view key;
    std::string_view data;
    // The request must not read or write any key outside this range.
    Range range;
    uint64_t group = 0;
    uint64_t generation = 0;
    Position position{};
    bool is_checked = true;
    bool is_full = false;
};

inline Request view(const raftyard_request &raw) {
    return {view(raw.key),  view(raw.data), view(raw.range), raw.group,
            raw.generation, raw.position,   raw.is_checked,  raw.is_full};
}

struct Size {
    uint64_t bytes = 0;
    // A key that roughly halves the data. If it is empty, the partition is not split.
    std::string middle;
};

// The size and the free space of a disk, in bytes.
struct Space {
    uint64_t capacity;
    uint64_t available;
};

// The order in which a scan visits the keys of its range.
enum class Direction { forward, backward };

// Receives a key and its value, which are valid during the call, and returns whether the scan should continue.
using PairVisitor = std::function<bool(std::string_view, std::string_view)>;

// An atomic write. If it is destroyed without `commit`, it must have no effect.
class WriteBatch {
public:
    virtual ~WriteBatch() = default;
    // Returns the response. The command must see the earlier commands of the batch. To reject a command, undo its
    // writes, and throw a `StoreError` of the kind `bad_command`.
    virtual std::string apply(const Request &command) = 0;
    // Returns a hash of the last command's writes, as raftyard_output_report_writes describes, or 0.
    virtual uint64_t writes_hash() const { return 0; }
    // A batch that clears a range contains no commands.
    virtual void clear(Range range) = 0;
    // Writes the batch and the records atomically and visibly. It need not fsync them.
    virtual void commit(Records records) = 0;
    // Returns the size of the batch so far, as raftyard_output_report_written_bytes describes, or 0.
    virtual size_t written_bytes() const { return 0; }
};

// raftyard_partition_callbacks describes each method, and which calls may overlap. The store outlives its batches,
// sources and sinks.
class PartitionStore {
public:
    virtual ~PartitionStore() = default;
    virtual std::vector<std::pair<std::string, std::string>> records() = 0;
    virtual std::unique_ptr<WriteBatch> begin() = 0;
    virtual void sync() = 0;
    // An exception fails only this query.
    virtual std::string read(const Request &query) = 0;
    virtual std::unique_ptr<Source> snapshot(Range range) = 0;
    virtual std::unique_ptr<Sink> restore(Range range) = 0;
    virtual Size measure(Range range) = 0;
    virtual bool has_data(Range range) = 0;
    virtual std::unique_ptr<Source> checksum(Range) { return nullptr; }
    virtual std::optional<Space> space() { return std::nullopt; }
    // Describes the corruption that background work has found in `range`, until that data is cleared or replaced.
    virtual std::optional<std::string> known_damage(Range) const { return std::nullopt; }
    // Returns false if the store cannot scan.
    virtual bool scan_pairs(Range, Direction, const PairVisitor &) { return false; }
    virtual size_t unit_length(std::string_view) const { return 0; }
    // Return true if `read` needs only microseconds for a query. It then runs on the thread that sends the request or
    // delivers its result, unless `accepts_concurrent_reads` is false.
    virtual bool is_short_query(std::string_view /*key*/, std::string_view /*query*/) const noexcept { return false; }
    virtual bool accepts_concurrent_batches() const { return false; }
    virtual bool accepts_concurrent_reads() const { return true; }
    // Return true if `snapshot` takes only microseconds and copies no data. A backup is then from one moment.
    virtual bool has_cheap_snapshots() const { return false; }
    // An exception from this method is written to stderr, and has no other effect.
    virtual void on_event(const PartitionEvent &) {}
    // Receives false when a node starts, and true before it shuts down. A shutdown waits for the calls in progress, so
    // this method can end their waits. It may overlap any other call.
    virtual void set_shutting_down(bool) noexcept {}
};

namespace detail {

inline raftyard_partition_callbacks callbacks_of(const std::shared_ptr<PartitionStore> &store) {
    using State = std::shared_ptr<PartitionStore>;
    raftyard_partition_callbacks table{};
    table.size = sizeof table;
    if (required(store, "the store")->accepts_concurrent_batches()) table.flags |= RAFTYARD_CONCURRENT_BATCHES;
    if (!store->accepts_concurrent_reads()) table.flags |= RAFTYARD_SERIAL_READS;
    if (store->has_cheap_snapshots()) table.flags |= RAFTYARD_CHEAP_SNAPSHOTS;
    table.release = destroy<State>;
    table.records = [](void *state, raftyard_output *output) {
        return guard(output, [&] {
            for (const auto &[key, value] : as<State>(state)->records()) {
                raftyard_output_add_record(output, bytes(key), bytes(value));
            }
        });
    };
    table.begin = [](void *state, void **batch, raftyard_output *output) {
        return guard(output, [&] { *batch = required(as<State>(state)->begin(), "a batch").release(); });
    };
    table.apply = [](void *batch, const raftyard_request *command, raftyard_output *output) {
        return guard(output, [&] {
            write(output, as<WriteBatch>(batch).apply(view(*command)));
            if (uint64_t hash = as<WriteBatch>(batch).writes_hash()) raftyard_output_report_writes(output, hash);
            raftyard_output_report_written_bytes(output, as<WriteBatch>(batch).written_bytes());
        });
    };
    table.clear = [](void *batch, const raftyard_range *range, raftyard_output *output) {
        return guard(output, [&] { as<WriteBatch>(batch).clear(view(*range)); });
    };
    table.commit = [](void *batch, const raftyard_record *records, size_t count, raftyard_output *output) {
        return guard(output, [&] { as<WriteBatch>(batch).commit({records, count, output}); });
    };
    table.end = destroy<WriteBatch>;
    table.sync = [](void *state, raftyard_output *output) { return guard(output, [&] { as<State>(state)->sync(); }); };
    table.read = [](void *state, const raftyard_request *query, raftyard_output *output) {
        return guard(output, [&] { write(output, as<State>(state)->read(view(*query))); });
    };
    table.snapshot = [](void *state, const raftyard_range *range, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->snapshot(view(*range)), source, output); });
    };
    table.restore = [](void *state, const raftyard_range *range, raftyard_sink *sink, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->restore(view(*range)), sink, output); });
    };
    table.measure = [](void *state, const raftyard_range *range, uint64_t *total, raftyard_output *output) {
        return guard(output, [&] {
            Size size = as<State>(state)->measure(view(*range));
            *total = size.bytes;
            write(output, size.middle);
        });
    };
    table.has_data = [](void *state, const raftyard_range *range, bool *has_data, raftyard_output *output) {
        return guard(output, [&] { *has_data = as<State>(state)->has_data(view(*range)); });
    };
    table.checksum = [](void *state, const raftyard_range *range, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->checksum(view(*range)), source, output); });
    };
    table.space = [](void *state, uint64_t *capacity, uint64_t *available, raftyard_output *output) {
        return guard(output, [&] {
            auto space = as<State>(state)->space();
            if (!space) return false;
            *capacity = space->capacity;
            *available = space->available;
            return true;
        });
    };
    table.scan_pairs = [](void *state, const raftyard_range *range, bool is_backward, raftyard_visitor *visitor,
                          raftyard_output *output) {
        auto direction = is_backward ? Direction::backward : Direction::forward;
        auto visit = [&](std::string_view key, std::string_view value) {
            return raftyard_visit_pair(visitor, bytes(key), bytes(value));
        };
        return guard(output, [&] { return as<State>(state)->scan_pairs(view(*range), direction, visit); });
    };
    table.unit_length = [](void *state, raftyard_bytes key, size_t *length, raftyard_output *output) {
        return guard(output, [&] { *length = as<State>(state)->unit_length(view(key)); });
    };
    table.is_short_query = [](void *state, raftyard_bytes key, raftyard_bytes query) {
        return as<State>(state)->is_short_query(view(key), view(query));
    };
    table.known_damage = [](void *state, const raftyard_range *range, raftyard_output *output) {
        return guard(output, [&] {
            auto damage = as<State>(state)->known_damage(view(*range));
            if (damage) throw StoreError(StoreErrorKind::corrupt, *damage);
        });
    };
    table.on_event = [](void *state, const PartitionEvent *event) {
        notify("on_event", [&] { as<State>(state)->on_event(*event); });
    };
    return table;
}

inline raftyard_node *open_cluster(const raftyard_options *options, std::shared_ptr<PartitionStore> store) {
    auto table = callbacks_of(store);
    store->set_shutting_down(false);
    return create<raftyard_node>(raftyard_open_cluster, options, &table, new auto(std::move(store)));
}

// Only the first call has an effect, because a new node may use the store when this node is destroyed.
inline std::function<void()> shutdown_announcer(std::weak_ptr<PartitionStore> weak) {
    return [weak, is_announced = std::make_shared<std::atomic<bool>>(false)] {
        if (is_announced->exchange(true)) return;
        if (auto store = weak.lock()) store->set_shutting_down(true);
    };
}

} // namespace detail
} // namespace raftyard
