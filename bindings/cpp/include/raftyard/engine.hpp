// Storage with a separate engine for each group.
#pragma once

#include "snapshots.hpp"

#include <functional>

namespace raftyard {

// A committed command. It is valid until `apply` returns.
class Command {
public:
    Command(const raftyard_command &raw, raftyard_output *output)
        : position{raw.index, raw.term}, data(view(raw.data)), slot_(raw.slot), output_(output) {}

    // The default response is empty.
    void respond(std::string_view response) const { raftyard_output_respond(output_, slot_, bytes(response)); }

    Position position;
    std::string_view data;

private:
    size_t slot_;
    raftyard_output *output_;
};
using Commands = Items<Command, raftyard_command>;

// The data of one group. raftyard_engine_callbacks describes each method. The calls to one engine never overlap, and
// an exception stops its replica. The destructor must not delete the data.
class Engine {
public:
    virtual ~Engine() = default;
    // Store `commands.back().position` atomically with the effects of the commands.
    virtual void apply(Commands commands) = 0;
    // The position up to which the data has been fsynced. Only an engine that is in memory returns no position.
    virtual std::optional<Position> durable() { return std::nullopt; }
    // Returns no response if the engine does not support queries.
    virtual std::optional<std::string> read(std::string_view /*query*/) { return std::nullopt; }
    // These three methods return null to decline. The engine outlives its sources and its sinks.
    virtual std::unique_ptr<Source> snapshot() { return nullptr; }
    virtual std::unique_ptr<Sink> restore() { return nullptr; }
    virtual std::unique_ptr<Source> checksum() { return nullptr; }
    virtual bool has_data() { return false; }
    virtual void destroy() {}
    virtual void on_open(Position, const Membership &, uint64_t /*term*/) {}
    virtual void apply_membership(const Membership &) {}
    // An exception from these two methods is written to stderr, and has no other effect.
    virtual void on_leader_change(uint64_t /*leader*/, uint64_t /*term*/) {}
    virtual void on_fatal(std::string_view /*reason*/) {}
};

// Opens the engine of a group. Calls for different groups may overlap.
using EngineFactory = std::function<std::unique_ptr<Engine>(uint64_t group)>;

namespace detail {

inline raftyard_engine_callbacks engine_callbacks() {
    raftyard_engine_callbacks table{};
    table.size = sizeof table;
    table.release = destroy<EngineFactory>;
    table.open = [](void *state, uint64_t group, void **engine, raftyard_output *output) {
        return guard(output, [&] { *engine = required(as<EngineFactory>(state)(group), "an engine").release(); });
    };
    table.close = destroy<Engine>;
    table.apply = [](void *engine, const raftyard_command *commands, size_t count, raftyard_output *output) {
        return guard(output, [&] { as<Engine>(engine).apply({commands, count, output}); });
    };
    table.durable = [](void *engine, Position *position, raftyard_output *output) {
        return guard(output, [&] {
            auto durable = as<Engine>(engine).durable();
            if (durable) *position = *durable;
            return durable.has_value();
        });
    };
    table.read = [](void *engine, raftyard_bytes query, raftyard_output *output) {
        return guard(output, [&] { return write_optional(output, as<Engine>(engine).read(view(query))); });
    };
    table.snapshot = [](void *engine, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<Engine>(engine).snapshot(), source, output); });
    };
    table.restore = [](void *engine, raftyard_sink *sink, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<Engine>(engine).restore(), sink, output); });
    };
    table.checksum = [](void *engine, raftyard_source *source, raftyard_output *output) {
        return guard(output, [&] { return hand_over(as<Engine>(engine).checksum(), source, output); });
    };
    table.has_data = [](void *engine, bool *has_data, raftyard_output *output) {
        return guard(output, [&] { *has_data = as<Engine>(engine).has_data(); });
    };
    table.destroy = [](void *engine, raftyard_output *output) {
        return guard(output, [&] { as<Engine>(engine).destroy(); });
    };
    table.on_open = [](void *engine, Position at, const Membership *members, uint64_t term, raftyard_output *output) {
        return guard(output, [&] { as<Engine>(engine).on_open(at, *members, term); });
    };
    table.apply_membership = [](void *engine, const Membership *members, raftyard_output *output) {
        return guard(output, [&] { as<Engine>(engine).apply_membership(*members); });
    };
    table.on_leader_change = [](void *engine, uint64_t leader, uint64_t term) {
        notify("on_leader_change", [&] { as<Engine>(engine).on_leader_change(leader, term); });
    };
    table.on_fatal = [](void *engine, raftyard_string reason) {
        notify("on_fatal", [&] { as<Engine>(engine).on_fatal(reason); });
    };
    return table;
}

inline raftyard_node *open_engines(const raftyard_options *options, EngineFactory factory) {
    auto table = engine_callbacks();
    auto *state = new EngineFactory(required(std::move(factory), "the factory"));
    return create<raftyard_node>(raftyard_open_engines, options, &table, state);
}

} // namespace detail
} // namespace raftyard
