// Storage with one database for all of the groups that you manage.
#pragma once

#include "engine.hpp"

namespace raftyard {

// One group's part of a batch. The fields are those of raftyard_batch, and are valid until `apply` returns.
class GroupBatch {
public:
    GroupBatch(const raftyard_batch *raw, raftyard_output *output)
        : group(raw->group), position(raw->position), commands(raw->commands, raw->count, output),
          membership(raw->membership), needs_responses(raw->needs_responses), output_(output) {}

    // Stops only this group's replica. Write neither its data nor its position.
    void fail(const std::string &message) const { raftyard_output_fail_group(output_, group, message.c_str()); }

    uint64_t group;
    Position position;
    Commands commands;
    const Membership *membership;
    bool needs_responses;

private:
    raftyard_output *output_;
};
using GroupBatches = Items<GroupBatch, const raftyard_batch *>;

// raftyard_store_callbacks describes each method, and which calls may overlap. An exception stops the replicas that
// the call concerns.
class Store {
public:
    virtual ~Store() = default;
    // Returns the position of the group's data, or `{}` if there is none.
    virtual Position open(uint64_t group) = 0;
    // Store each group's position atomically with the effects of its commands, even if it has no commands.
    virtual void apply(GroupBatches batches) = 0;
    virtual void sync() = 0;
    virtual void destroy(uint64_t group) = 0;
    // Returns no response if the store does not support queries.
    virtual std::optional<std::string> read(uint64_t /*group*/, std::string_view /*query*/) { return std::nullopt; }
    // These three methods return null to decline. The store outlives its sources and its sinks.
    virtual std::unique_ptr<Source> snapshot(uint64_t /*group*/) { return nullptr; }
    virtual std::unique_ptr<Sink> restore(uint64_t /*group*/, std::string_view /*header*/) { return nullptr; }
    virtual std::unique_ptr<Source> checksum(uint64_t /*group*/) { return nullptr; }
    virtual bool accepts_concurrent_batches() const { return false; }
    // An exception from this method is written to stderr, and has no other effect.
    virtual void on_leader_change(uint64_t /*group*/, uint64_t /*leader*/) {}
};

namespace detail {

inline raftyard_store_callbacks callbacks_of(const std::shared_ptr<Store> &store) {
    using State = std::shared_ptr<Store>;
    raftyard_store_callbacks table{};
    table.size = sizeof table;
    if (required(store, "the store")->accepts_concurrent_batches()) table.flags = RAFTYARD_CONCURRENT_BATCHES;
    table.release = destroy<State>;
    table.open = [](void *state, uint64_t group, Position *position, raftyard_output *output) {
        return guard(output, [&] { *position = as<State>(state)->open(group); });
    };
    table.apply = [](void *state, const raftyard_batch *const *batches, size_t count, raftyard_output *output) {
        return guard(output, [&] { as<State>(state)->apply({batches, count, output}); });
    };
    table.sync = [](void *state, raftyard_output *output) { return guard(output, [&] { as<State>(state)->sync(); }); };
    table.destroy = [](void *state, uint64_t group, raftyard_output *output) {
        return guard(output, [&] { as<State>(state)->destroy(group); });
    };
    table.read = [](void *state, uint64_t group, raftyard_bytes query, raftyard_output *output) {
        return guard(output, [&] { return write_optional(output, as<State>(state)->read(group, view(query))); });
    };
    table.snapshot = [](void *state, uint64_t group, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->snapshot(group), source, output); });
    };
    table.restore = [](void *state, uint64_t group, raftyard_bytes head, raftyard_sink *sink, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->restore(group, view(head)), sink, output); });
    };
    table.checksum = [](void *state, uint64_t group, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<State>(state)->checksum(group), source, output); });
    };
    table.on_leader_change = [](void *state, uint64_t group, uint64_t leader) {
        notify("on_leader_change", [&] { as<State>(state)->on_leader_change(group, leader); });
    };
    return table;
}

inline raftyard_node *open_store(const raftyard_options *options, std::shared_ptr<Store> store) {
    auto table = callbacks_of(store);
    return create<raftyard_node>(raftyard_open_store, options, &table, new auto(std::move(store)));
}

} // namespace detail
} // namespace raftyard
