// Checks your storage against the storage contract. docs/library/testing.md is the guide.
#pragma once

#include "engine.hpp"
#include "partition_store.hpp"
#include "store.hpp"

namespace raftyard::conformance {

using Storage = std::variant<std::shared_ptr<PartitionStore>, std::shared_ptr<Store>, EngineFactory>;

// raftyard_fixture describes each field and its default. Only `open` is required.
struct Fixture {
    // The kit closes the storage by destroying it, so do not keep a reference.
    std::function<Storage(const std::string &directory)> open;
    std::function<std::string(std::string_view key, uint64_t number)> command;
    std::function<std::string(std::string_view key)> query;
    std::function<std::string(uint64_t number)> key;
    std::function<void(const std::string &directory)> lose_power;
    bool is_in_memory = false;
    std::chrono::microseconds timeout{0};

    // Returns a report that lists the skipped checks. Throws an `Error` with the broken rule, the seed and the steps.
    std::string check(uint64_t seed) const;
};

} // namespace raftyard::conformance

namespace raftyard::detail {

inline void provide(raftyard_output *output, std::shared_ptr<PartitionStore> store) {
    auto table = callbacks_of(store);
    raftyard_output_partition_store(output, &table, new auto(std::move(store)));
}

inline void provide(raftyard_output *output, std::shared_ptr<Store> store) {
    auto table = callbacks_of(store);
    raftyard_output_store(output, &table, new auto(std::move(store)));
}

inline void provide(raftyard_output *output, EngineFactory factory) {
    auto table = engine_callbacks();
    raftyard_output_engines(output, &table, new auto(required(std::move(factory), "the factory")));
}

} // namespace raftyard::detail

inline std::string raftyard::conformance::Fixture::check(uint64_t seed) const {
    using namespace detail;

    raftyard_fixture table{};
    table.size = sizeof table;
    if (is_in_memory) table.flags = RAFTYARD_FIXTURE_IN_MEMORY;
    table.timeout_us = microseconds(timeout);
    table.release = destroy<Fixture>;

    if (open) {
        table.open = [](void *state, raftyard_string directory, raftyard_output *output) {
            auto provide_any = [&](auto storage) { provide(output, std::move(storage)); };
            return guard(output, [&] { std::visit(provide_any, as<Fixture>(state).open(directory)); });
        };
    }
    if (command) {
        table.command = [](void *state, raftyard_bytes target, uint64_t number, raftyard_output *output) {
            return guard(output, [&] { write(output, as<Fixture>(state).command(view(target), number)); });
        };
    }
    if (query) {
        table.query = [](void *state, raftyard_bytes target, raftyard_output *output) {
            return guard(output, [&] { write(output, as<Fixture>(state).query(view(target))); });
        };
    }
    if (key) {
        table.key = [](void *state, uint64_t number, raftyard_output *output) {
            return guard(output, [&] { write(output, as<Fixture>(state).key(number)); });
        };
    }
    if (lose_power) {
        table.lose_power = [](void *state, raftyard_string directory, raftyard_output *output) {
            return guard(output, [&] { as<Fixture>(state).lose_power(directory); });
        };
    }

    Handle<raftyard_result, raftyard_result_free> report(
        create<raftyard_result>(raftyard_check_storage, &table, new Fixture(*this), seed));
    return report->message;
}
