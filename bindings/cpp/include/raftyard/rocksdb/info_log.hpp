// Writes RocksDB's diagnostic file LOG like every other file. An encrypted `Env` would leave that file in plaintext,
// although it can contain keys.
#pragma once

#include <rocksdb/file_system.h>

namespace raftyard::rocks::detail {

class InfoLogFiles : public rocksdb::FileSystemWrapper {
public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardInfoLogFiles"; }

    rocksdb::IOStatus NewLogger(const std::string &path, const rocksdb::IOOptions &options,
                                std::shared_ptr<rocksdb::Logger> *logger, rocksdb::IODebugContext *debug) override {
        // Unlike the wrapper's method, this implementation calls `NewWritableFile`.
        return FileSystem::NewLogger(path, options, logger, debug);
    }

    rocksdb::IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                      std::unique_ptr<rocksdb::FSWritableFile> *file,
                                      rocksdb::IODebugContext *debug) override {
        auto status = target()->NewWritableFile(path, options, file, debug);
        if (status.ok() && rocksdb::Slice(path).ends_with("LOG")) *file = std::make_unique<File>(std::move(*file));
        return status;
    }

private:
    // Drops the lines that cannot be written. RocksDB 7.8 would fail an assertion at the next line.
    struct File : rocksdb::FSWritableFileOwnerWrapper {
        using FSWritableFileOwnerWrapper::Append;
        using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;

        rocksdb::IOStatus Append(const rocksdb::Slice &data, const rocksdb::IOOptions &options,
                                 rocksdb::IODebugContext *debug) override {
            target()->Append(data, options, debug).PermitUncheckedError();
            return {};
        }
    };
};

} // namespace raftyard::rocks::detail
