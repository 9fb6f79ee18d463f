// The command that rebuilds a cluster from the stores of its stopped nodes.
#pragma once

#include "partition_store.hpp"

namespace raftyard {

// Opens the store of a stopped node. It should throw if the store does not exist.
using StoreOpener = std::function<std::shared_ptr<PartitionStore>()>;

// Runs one step, prints its output, and returns the exit code for your program. See raftyard_recover.
[[nodiscard]] inline int recover(StoreOpener open_store, const std::string &data_dir,
                                 const std::vector<std::string> &arguments) {
    auto open = [](void *opener, raftyard_output *output) {
        return detail::guard(output, [&] {
            auto store = detail::as<StoreOpener>(opener)();
            auto table = detail::callbacks_of(store);
            raftyard_output_partition_store(output, &table, new auto(std::move(store)));
        });
    };

    std::vector<raftyard_string> words;
    for (const auto &argument : arguments) words.push_back(detail::text(argument));

    return raftyard_recover(open, &open_store, detail::text(data_dir), words.data(), words.size(), nullptr);
}

} // namespace raftyard
