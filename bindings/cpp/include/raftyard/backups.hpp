// The streams of `Cluster::backup_to` and `Cluster::restore_from`, and the offline check of a backup.
#pragma once

#include "requests.hpp"

namespace raftyard {

// Both functions run on other threads, and may block. An exception fails the request. A blocking request returns after
// the last call. With a queue, a call may outlast the request, so the function must own the objects that it uses.

// Appends a chunk to the backup.
using BackupWriter = std::function<void(std::string_view chunk)>;
// Returns at most `bytes_max` bytes from `offset`, and nothing only at the end of the backup.
using BackupReader = std::function<std::string(uint64_t offset, size_t bytes_max)>;

// Verifies the checksums of a backup's file without a cluster. The result has `backup`.
inline Result check_backup(const std::string &path) {
    return Result::adopt(detail::create<raftyard_result>(raftyard_check_backup, detail::text(path)));
}

namespace detail {

inline raftyard_code backup_to(const raftyard_node *node, BackupWriter *writer, raftyard_reply reply) {
    raftyard_stream_callbacks table{};
    table.size = sizeof table;
    table.release = destroy<BackupWriter>;
    table.write = [](void *state, raftyard_bytes chunk, raftyard_output *output) {
        return guard(output, [&] { as<BackupWriter>(state)(view(chunk)); });
    };

    return raftyard_cluster_backup_to(node, &table, new BackupWriter(std::move(*writer)), reply);
}

inline raftyard_code restore_from(const raftyard_node *node, BackupReader *reader, raftyard_reply reply) {
    raftyard_stream_callbacks table{};
    table.size = sizeof table;
    table.release = destroy<BackupReader>;
    table.read = [](void *state, uint64_t offset, size_t bytes_max, raftyard_output *output) {
        return guard(output, [&] { write(output, as<BackupReader>(state)(offset, bytes_max)); });
    };

    return raftyard_cluster_restore_from(node, &table, new BackupReader(std::move(*reader)), reply);
}

} // namespace detail
} // namespace raftyard
