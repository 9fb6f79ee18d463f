// Gives a code to the failures that RocksDB turns into a plain I/O error: an exceeded quota, a shortage of descriptors
// or memory, and an unreadable sector. This filesystem is directly above the system calls, where `errno` has the cause.
#pragma once

#include <rocksdb/file_system.h>

#include <cerrno>

namespace raftyard::rocks::detail {

// RocksDB itself uses this subcode only for an aborted operation, and gives it no meaning in an I/O error.
inline bool is_shortage(const rocksdb::Status &status) {
    return status.IsIOError() && status.subcode() == rocksdb::Status::kMemoryLimit;
}

class ErrnoCodes : public rocksdb::FileSystemWrapper {
    using IOStatus = rocksdb::IOStatus;
    using IOOptions = rocksdb::IOOptions;
    using Debug = rocksdb::IODebugContext;
    using FilePointer = std::unique_ptr<rocksdb::FSWritableFile>;
    using TablePointer = std::unique_ptr<rocksdb::FSRandomAccessFile>;

public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardErrnoCodes"; }

    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             Debug *debug) override {
        auto status = classify([&] { return target()->NewWritableFile(path, options, file, debug); });
        if (status.ok()) *file = std::make_unique<File>(std::move(*file));
        return status;
    }

    // Only tables are read like this. RocksDB would mistake the corruption of its log for the end of that log.
    IOStatus NewRandomAccessFile(const std::string &path, const rocksdb::FileOptions &options, TablePointer *file,
                                 Debug *debug) override {
        auto status = classify_read(path, [&] { return target()->NewRandomAccessFile(path, options, file, debug); });
        if (status.ok()) *file = std::make_unique<TableFile>(std::move(*file), path);
        return status;
    }

    IOStatus NewDirectory(const std::string &path, const IOOptions &options,
                          std::unique_ptr<rocksdb::FSDirectory> *directory, Debug *debug) override {
        return classify([&] { return target()->NewDirectory(path, options, directory, debug); });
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
        if (!status.IsIOError()) return status;

        const char *details = status.getState() ? status.getState() : "";
        if (errno == EDQUOT) return IOStatus::NoSpace(details);
        if (errno != EMFILE && errno != ENFILE && errno != ENOMEM) return status;

        using rocksdb::Status;
        return rocksdb::status_to_io_status(Status(Status::kIOError, Status::kMemoryLimit, Status::kNoError, details));
    }

    template <typename Call> static IOStatus classify_read(const std::string &path, const Call &call) {
        IOStatus status = classify(call);
        return status.IsIOError() && errno == EIO ? IOStatus::Corruption("unreadable sector", path) : status;
    }

    struct TableFile : rocksdb::FSRandomAccessFileOwnerWrapper {
        TableFile(TablePointer file, std::string name)
            : FSRandomAccessFileOwnerWrapper(std::move(file)), path(std::move(name)) {}

        IOStatus Read(uint64_t offset, size_t size, const IOOptions &options, rocksdb::Slice *result, char *scratch,
                      Debug *debug) const override {
            return classify_read(path, [&] { return target()->Read(offset, size, options, result, scratch, debug); });
        }

        const std::string path;
    };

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
