// Reports an exceeded quota as a full disk.
//
// RocksDB has a code for ENOSPC, but turns EDQUOT into a plain I/O error. This filesystem is directly above the system
// calls, where `errno` still has the cause.
#pragma once

#include <rocksdb/file_system.h>

#include <cerrno>

namespace raftyard::rocks::detail {

class QuotaAsNoSpace : public rocksdb::FileSystemWrapper {
    using IOStatus = rocksdb::IOStatus;
    using IOOptions = rocksdb::IOOptions;
    using Debug = rocksdb::IODebugContext;
    using FilePointer = std::unique_ptr<rocksdb::FSWritableFile>;

public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardQuotaAsNoSpace"; }

    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             Debug *debug) override {
        auto status = classify([&] { return target()->NewWritableFile(path, options, file, debug); });
        if (status.ok()) *file = std::make_unique<File>(std::move(*file));
        return status;
    }

    IOStatus RenameFile(const std::string &from, const std::string &to, const IOOptions &options,
                        Debug *debug) override {
        return classify([&] { return target()->RenameFile(from, to, options, debug); });
    }

    IOStatus LinkFile(const std::string &from, const std::string &to, const IOOptions &options, Debug *debug) override {
        return classify([&] { return target()->LinkFile(from, to, options, debug); });
    }

    IOStatus CreateDir(const std::string &path, const IOOptions &options, Debug *debug) override {
        return classify([&] { return target()->CreateDir(path, options, debug); });
    }

    IOStatus CreateDirIfMissing(const std::string &path, const IOOptions &options, Debug *debug) override {
        return classify([&] { return target()->CreateDirIfMissing(path, options, debug); });
    }

    IOStatus LockFile(const std::string &path, const IOOptions &options, rocksdb::FileLock **lock,
                      Debug *debug) override {
        return classify([&] { return target()->LockFile(path, options, lock, debug); });
    }

private:
    template <typename Call> static IOStatus classify(const Call &call) {
        errno = 0;
        IOStatus status = call();
        if (!status.IsIOError() || errno != EDQUOT) return status;

        const char *details = status.getState();
        return IOStatus::NoSpace(details ? details : "");
    }

    struct File : rocksdb::FSWritableFileOwnerWrapper {
        using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;

        IOStatus Append(const rocksdb::Slice &data, const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->Append(data, options, debug); });
        }

        IOStatus Append(const rocksdb::Slice &data, const IOOptions &options, const rocksdb::DataVerificationInfo &info,
                        Debug *debug) override {
            return classify([&] { return target()->Append(data, options, info, debug); });
        }

        IOStatus PositionedAppend(const rocksdb::Slice &data, uint64_t offset, const IOOptions &options,
                                  Debug *debug) override {
            return classify([&] { return target()->PositionedAppend(data, offset, options, debug); });
        }

        IOStatus PositionedAppend(const rocksdb::Slice &data, uint64_t offset, const IOOptions &options,
                                  const rocksdb::DataVerificationInfo &info, Debug *debug) override {
            return classify([&] { return target()->PositionedAppend(data, offset, options, info, debug); });
        }

        // A filesystem such as NFS may report the quota only in these calls.
        IOStatus Flush(const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->Flush(options, debug); });
        }

        IOStatus RangeSync(uint64_t offset, uint64_t size, const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->RangeSync(offset, size, options, debug); });
        }

        IOStatus Sync(const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->Sync(options, debug); });
        }

        IOStatus Fsync(const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->Fsync(options, debug); });
        }

        IOStatus Close(const IOOptions &options, Debug *debug) override {
            return classify([&] { return target()->Close(options, debug); });
        }
    };
};

} // namespace raftyard::rocks::detail
