// Small facts about the database that must not depend on the database.
#pragma once

#include "errors.hpp"

#include <rocksdb/file_system.h>

namespace raftyard::rocks::detail {

inline rocksdb::IOStatus sync_directory(rocksdb::FileSystem &files, const std::string &path) {
    std::unique_ptr<rocksdb::FSDirectory> directory;
    auto status = files.NewDirectory(path, {}, &directory, nullptr);
    return status.ok() ? directory->Fsync({}, nullptr) : status;
}

// A set of strings, stored as the names of empty files. Each change is atomic without an fsync, and writes no data.
class Markers {
public:
    Markers(std::shared_ptr<rocksdb::FileSystem> files, const std::string &directory)
        : files_(std::move(files)), directory_(directory + "/") {}

    std::vector<std::string> list() const {
        std::vector<std::string> names;
        check(files_->GetChildren(directory_, {}, &names, nullptr));
        return names;
    }

    rocksdb::IOStatus add(const std::string &name) const {
        std::unique_ptr<rocksdb::FSWritableFile> file;
        auto status = files_->NewWritableFile(directory_ + name, {}, &file, nullptr);
        return status.ok() ? file->Close({}, nullptr) : status;
    }

    rocksdb::IOStatus replace(const std::string &previous, const std::string &name) const {
        auto status = files_->RenameFile(directory_ + previous, directory_ + name, {}, nullptr);
        return status.IsPathNotFound() ? add(name) : status;
    }

    rocksdb::IOStatus remove(const std::string &name) const {
        auto status = files_->DeleteFile(directory_ + name, {}, nullptr);
        return status.IsPathNotFound() ? rocksdb::IOStatus() : status;
    }

    rocksdb::IOStatus sync() const { return sync_directory(*files_, directory_); }

private:
    const std::shared_ptr<rocksdb::FileSystem> files_;
    const std::string directory_;
};

} // namespace raftyard::rocks::detail
