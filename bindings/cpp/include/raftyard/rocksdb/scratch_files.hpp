// Keeps the tables of an outgoing snapshot in the page cache. They are deleted within seconds and are useless after a
// crash, so writing them to the disk would only delay the fsyncs of the Raft log.
#pragma once

#include <rocksdb/file_system.h>

namespace raftyard::rocks::detail {

class ScratchFiles : public rocksdb::FileSystemWrapper {
public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardScratchFiles"; }

    rocksdb::IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                      std::unique_ptr<rocksdb::FSWritableFile> *file,
                                      rocksdb::IODebugContext *debug) override {
        auto status = target()->NewWritableFile(path, options, file, debug);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file));
        return status;
    }

private:
    struct File : rocksdb::FSWritableFileOwnerWrapper {
        using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;

        rocksdb::IOStatus Sync(const rocksdb::IOOptions &, rocksdb::IODebugContext *) override { return {}; }
        rocksdb::IOStatus Fsync(const rocksdb::IOOptions &, rocksdb::IODebugContext *) override { return {}; }
        rocksdb::IOStatus RangeSync(uint64_t, uint64_t, const rocksdb::IOOptions &,
                                    rocksdb::IODebugContext *) override {
            return {};
        }
    };
};

} // namespace raftyard::rocks::detail
