// Rejects a database that has lost fsynced writes. The check precedes RocksDB's recovery, which would delete the tables
// that a short manifest does not list, and would make the loss invisible to the next start.
#pragma once

#include "synced_files.hpp"

#include <rocksdb/db.h>

#include <algorithm>

namespace raftyard::rocks::detail {

// The logs with lower numbers are obsolete, because all column families have flushed their writes.
inline uint64_t first_needed_log(rocksdb::DB &db) {
    uint64_t number = 0;
    return db.GetIntProperty(rocksdb::DB::Properties::kMinLogNumberToKeep, &number) ? number : 0;
}

// The pointer through which RocksDB returns a database that it has opened.
using OpenedDatabase = std::conditional_t<ROCKSDB_MAJOR >= 10, std::unique_ptr<rocksdb::DB>, rocksdb::DB *>;

inline std::unique_ptr<rocksdb::DB> open_read_only(const std::string &path, const rocksdb::Options &options) {
    OpenedDatabase db{};
    check(rocksdb::DB::OpenForReadOnly(options, path, &db));
    return std::unique_ptr<rocksdb::DB>(std::move(db));
}

// Holds the lock of a database that is not open. Throws RAFTYARD_IN_USE if another store has that lock.
class DatabaseLock {
public:
    DatabaseLock(rocksdb::Env &env, const std::string &path) : env_(env) {
        rocksdb::Status status = env.LockFile(path + "/LOCK", &lock_);
        if (status.IsIOError() && !status.IsNoSpace()) {
            throw Error(RAFTYARD_IN_USE, "cannot lock the database (" + status.ToString() +
                                             "); stop the node that uses it, or choose another directory");
        }
        check(status);
    }

    DatabaseLock(const DatabaseLock &) = delete;
    ~DatabaseLock() { env_.UnlockFile(lock_).PermitUncheckedError(); }

private:
    rocksdb::Env &env_;
    rocksdb::FileLock *lock_ = nullptr;
};

[[noreturn]] inline void fail_as_lost(const std::string &file) {
    fail(StoreErrorKind::corrupt, file + " is missing, truncated or corrupt, so the store has lost fsynced writes; "
                                         "if the other nodes are intact, move the store's directory away and restart");
}

inline void check_nothing_is_lost(const std::string &path, const rocksdb::Options &options, SyncedFiles &synced) {
    // The files of a running node would change during the check.
    DatabaseLock lock(*options.env, path);

    std::vector<std::string> marked = synced.load();
    std::vector<std::string> present;
    check(options.env->GetChildren(path, &present));

    auto is_table = [](const std::string &name) { return std::filesystem::path(name).extension() == ".sst"; };
    bool has_tables = std::any_of(present.begin(), present.end(), is_table);
    bool has_log = std::any_of(present.begin(), present.end(), is_log);

    if (!is_found(options.env->FileExists(path + "/CURRENT"))) {
        if (has_tables || has_log) fail_as_lost(path + "/CURRENT");

        // The database is new or was emptied. It has neither data nor positions, and the cluster handles that case.
        for (const auto &name : marked) check(synced.forget(name));
        return;
    }

    // RocksDB always keeps a log. This rule also protects a store whose release has written no markers.
    if (has_tables && !has_log) fail_as_lost(path + "/*.log");

    std::string current;
    check(rocksdb::ReadFileToString(options.env, path + "/CURRENT", &current));

    std::string last_lost_log;
    for (const auto &name : marked) {
        if (name + "\n" == current && !synced.is_intact(name)) fail_as_lost(path + "/" + name);

        bool is_later_log = is_log(name) && leading_number(name) > leading_number(last_lost_log);
        if (is_later_log && !synced.is_intact(name)) last_lost_log = name;
    }

    // A marker may outlive an obsolete log, and only the manifest knows which logs are obsolete.
    if (!last_lost_log.empty() && leading_number(last_lost_log) >= first_needed_log(*open_read_only(path, options))) {
        fail_as_lost(path + "/" + last_lost_log);
    }
}

} // namespace raftyard::rocks::detail
