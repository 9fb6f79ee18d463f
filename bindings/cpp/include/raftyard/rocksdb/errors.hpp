// Turns RocksDB's statuses into exceptions that tell the cluster what has gone wrong.
#pragma once

#include "../values.hpp"

#include <rocksdb/status.h>

#include <system_error>

namespace raftyard::rocks::detail {

[[noreturn]] inline void fail(StoreErrorKind kind, const std::string &message) {
    StoreError error(kind, message);
    error.code = RAFTYARD_STORAGE;
    throw error;
}

inline bool mentions(const rocksdb::Status &status, const std::string &text) {
    return status.ToString().find(text) != std::string::npos;
}

inline bool is_corrupt(const rocksdb::Status &status) { return status.IsCorruption() || status.IsPathNotFound(); }

// RocksDB has no code for an exceeded quota.
inline bool is_disk_full(const rocksdb::Status &status) {
    return status.IsNoSpace() || (status.IsIOError() && mentions(status, std::generic_category().message(EDQUOT)));
}

// For the files of a transfer. Their corruption or loss is no reason to quarantine a replica.
inline void check_transfer(const rocksdb::Status &status) {
    if (status.ok()) return;

    std::string message = "RocksDB: " + status.ToString();
    bool is_full = is_disk_full(status) || status.subcode() == rocksdb::Status::kSpaceLimit;
    if (is_full) fail(StoreErrorKind::no_space, message);

    throw Error(RAFTYARD_STORAGE, message);
}

// For the files of the database. Other I/O errors may be temporary, so they have no kind.
inline void check(const rocksdb::Status &status) {
    if (status.ok()) return;

    if (is_corrupt(status)) fail(StoreErrorKind::corrupt, "RocksDB: " + status.ToString());
    check_transfer(status);
}

inline bool is_found(const rocksdb::Status &status) {
    if (!status.IsNotFound()) check(status);
    return status.ok();
}

} // namespace raftyard::rocks::detail
