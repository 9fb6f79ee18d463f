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
};

} // namespace raftyard::rocks::detail
