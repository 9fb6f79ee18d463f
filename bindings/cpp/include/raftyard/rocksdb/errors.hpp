// Turns RocksDB's statuses into exceptions that tell the cluster what has gone wrong.
//
// Decide by the codes of a status, and never by its message. `table_number` is the only exception: RocksDB reports a
// corrupt table's name nowhere else, and finding that table without the name would take a read of every candidate.
#pragma once

#include "../values.hpp"

#include <rocksdb/status.h>

#include <filesystem>
#include <optional>
#include <system_error>

namespace raftyard::rocks::detail {

[[noreturn]] inline void fail(StoreErrorKind kind, const std::string &message) {
    StoreError error(kind, message);
    error.code = RAFTYARD_STORAGE;
    throw error;
}

inline bool is_corrupt(const rocksdb::Status &status) { return status.IsCorruption() || status.IsPathNotFound(); }

// Returns the digits in the name of the table that a failure concerns, if the failure names a table.
inline std::optional<std::string> table_number(const rocksdb::Status &failure) {
    std::string message = failure.ToString();
    size_t end = message.rfind(".sst");
    if (end == std::string::npos) return std::nullopt;

    size_t start = message.find_last_not_of("0123456789", end - 1) + 1;
    return message.substr(start, end - start);
}

// For the files of a transfer. Their corruption or loss is no reason to quarantine a replica.
inline void check_transfer(const rocksdb::Status &status) {
    if (status.ok()) return;

    std::string message = "RocksDB: " + status.ToString();
    bool is_full = status.IsNoSpace() || status.subcode() == rocksdb::Status::kSpaceLimit;
    if (is_full) fail(StoreErrorKind::no_space, message);

    throw Error(RAFTYARD_STORAGE, message);
}

// For the files of the database. Other I/O errors may be temporary, so they have no kind.
inline void check(const rocksdb::Status &status) {
    if (status.ok()) return;

    if (is_corrupt(status)) fail(StoreErrorKind::corrupt, "RocksDB: " + status.ToString());
    check_transfer(status);
}

// Whether the exception that is being handled can depend on this node, so that the other replicas may not get it.
inline bool is_local_failure() noexcept {
    try {
        throw;
    } catch (const std::bad_alloc &) {
        return true;
    } catch (const StoreError &error) {
        return error.kind != StoreErrorKind::bad_query && error.kind != StoreErrorKind::bad_command &&
               error.kind != StoreErrorKind::partition_full;
    } catch (const std::filesystem::filesystem_error &) {
        return true;
    } catch (const std::system_error &error) {
        // Parsers report these codes, for example after std::from_chars. Streams have a separate category.
        auto condition = error.code().default_error_condition();
        bool is_from_parser = condition == std::errc::invalid_argument || condition == std::errc::result_out_of_range;
        return condition.category() == std::generic_category() && !is_from_parser;
    } catch (...) {
        return false;
    }
}

inline bool is_found(const rocksdb::Status &status) {
    if (!status.IsNotFound()) check(status);
    return status.ok();
}

} // namespace raftyard::rocks::detail
