// Keeps a full disk, or a shortage of descriptors or memory, from becoming a permanent failure.
//
// After a failed write to its log or its manifest, RocksDB never uses that file again. The next fsync then fails, which
// the cluster treats as permanent, and a build with assertions aborts. RocksDB must therefore not see such a failure.
// The store rejects new batches before they reach RocksDB, and the writes that RocksDB has started wait for space.
#pragma once

#include "errno_codes.hpp"
#include "synced_files.hpp"

#include <rocksdb/listener.h>

#include <thread>

namespace raftyard::rocks::detail {

// Tells flushes from compactions. A compaction must not wait, because its own output may have filled the disk.
class BackgroundJobs : public rocksdb::EventListener {
public:
    // RocksDB calls both methods on the thread that writes the table.
    void OnTableFileCreationStarted(const rocksdb::TableFileCreationBriefInfo &table) override {
        is_flushing = table.reason == rocksdb::TableFileCreationReason::kFlush;
    }
    void OnTableFileCreated(const rocksdb::TableFileCreationInfo &) override { is_flushing = false; }

    // RocksDB then deletes the compaction's output, and tries again after a second.
    void OnBackgroundError(rocksdb::BackgroundErrorReason reason, rocksdb::Status *error) override {
        bool is_temporary = error->IsNoSpace() || is_shortage(*error);
        if (reason == rocksdb::BackgroundErrorReason::kCompaction && is_temporary) *error = {};
    }

    static inline thread_local bool is_flushing = false;
};

class WaitForSpace : public rocksdb::FileSystemWrapper {
public:
    WaitForSpace(const std::shared_ptr<FileSystem> &files, std::string directory)
        : FileSystemWrapper(files), directory_(std::move(directory)) {}

    const char *Name() const override { return "RaftyardWaitForSpace"; }

    // Opening and closing the database, and the shutdown of its node, must fail instead of waiting.
    void set_enabled(bool is_enabled) { is_enabled_ = is_enabled; }

    // Throws if a write of `size` bytes would probably have to wait.
    void check_space(uint64_t size) const {
        uint64_t available = 0;
        bool is_known = target()->GetFreeSpace(directory_, {}, &available, nullptr).ok();

        if (waiting_ > 0 || (is_known && available < size + FREE_BYTES_MIN)) {
            fail(StoreErrorKind::no_space, "the disk of " + directory_ + " is full; free some space");
        }
    }

    // Throws if RocksDB has seen a failed write, or is about to see it.
    void check_syncable() const {
        if ((!is_enabled_ && waiting_ > 0) || has_failed_) {
            fail(StoreErrorKind::no_space, "the disk of " + directory_ + " was full during a shutdown; free some "
                                           "space, and open the store again");
        }
    }

    rocksdb::IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                      std::unique_ptr<rocksdb::FSWritableFile> *file,
                                      rocksdb::IODebugContext *debug) override {
        auto create = [&] { return target()->NewWritableFile(path, options, file, debug); };
        if (!is_essential(path)) return outlast_shortage(create);

        auto status = repeat(create);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file), *this, path);
        return status;
    }

    // A flush and each change of the manifest open their new tables, and fail permanently if they cannot.
    rocksdb::IOStatus NewRandomAccessFile(const std::string &path, const rocksdb::FileOptions &options,
                                          std::unique_ptr<rocksdb::FSRandomAccessFile> *file,
                                          rocksdb::IODebugContext *debug) override {
        return outlast_shortage([&] { return target()->NewRandomAccessFile(path, options, file, debug); });
    }

    rocksdb::IOStatus NewDirectory(const std::string &path, const rocksdb::IOOptions &options,
                                   std::unique_ptr<rocksdb::FSDirectory> *directory,
                                   rocksdb::IODebugContext *debug) override {
        return outlast_shortage([&] { return target()->NewDirectory(path, options, directory, debug); });
    }

    rocksdb::IOStatus RenameFile(const std::string &from, const std::string &to, const rocksdb::IOOptions &options,
                                 rocksdb::IODebugContext *debug) override {
        auto rename = [&] { return target()->RenameFile(from, to, options, debug); };
        return is_essential(from) ? repeat(rename) : rename();
    }

private:
    // This space remains for the batches in flight, the markers and the manifest.
    static constexpr uint64_t FREE_BYTES_MIN = 1 << 20;
    static constexpr std::chrono::milliseconds RETRY_INTERVAL{100};

    // A failed fsync is never repeated, because the kernel may have dropped the data.
    class File : public rocksdb::FSWritableFileOwnerWrapper {
    public:
        File(std::unique_ptr<FSWritableFile> file, WaitForSpace &owner, std::string path)
            : FSWritableFileOwnerWrapper(std::move(file)), owner_(owner), path_(std::move(path)) {}

        rocksdb::IOStatus Append(const rocksdb::Slice &data, const rocksdb::IOOptions &options,
                                 rocksdb::IODebugContext *debug) override {
            return complete(data, target()->Append(data, options, debug));
        }

        rocksdb::IOStatus Append(const rocksdb::Slice &data, const rocksdb::IOOptions &options,
                                 const rocksdb::DataVerificationInfo &info, rocksdb::IODebugContext *debug) override {
            return complete(data, target()->Append(data, options, info, debug));
        }

        rocksdb::IOStatus PositionedAppend(const rocksdb::Slice &data, uint64_t offset,
                                           const rocksdb::IOOptions &options, rocksdb::IODebugContext *debug) override {
            return owner_.repeat([&] { return target()->PositionedAppend(data, offset, options, debug); });
        }

        rocksdb::IOStatus PositionedAppend(const rocksdb::Slice &data, uint64_t offset,
                                           const rocksdb::IOOptions &options, const rocksdb::DataVerificationInfo &info,
                                           rocksdb::IODebugContext *debug) override {
            return owner_.repeat([&] { return target()->PositionedAppend(data, offset, options, info, debug); });
        }

    private:
        rocksdb::IOStatus complete(rocksdb::Slice data, rocksdb::IOStatus status) {
            if (status.IsNoSpace() || is_shortage(status)) status = owner_.repeat([&] { return append_rest(data); });
            if (status.ok()) length_ += data.size();
            return status;
        }

        // A failed append may have written a part of its data.
        rocksdb::IOStatus append_rest(rocksdb::Slice data) {
            uint64_t stored = 0;
            auto status = owner_.GetFileSize(path_, {}, &stored, nullptr);
            if (!status.ok()) return status;
            if (stored < length_ || stored > length_ + data.size()) {
                return rocksdb::IOStatus::IOError("cannot resume a write after the disk was full", path_);
            }

            // This removes nothing, but corrects the length that the file uses to encrypt its data and to close.
            status = target()->Truncate(stored, {}, nullptr);
            data.remove_prefix(stored - length_);
            return status.ok() ? target()->Append(data, {}, nullptr) : status;
        }

        WaitForSpace &owner_;
        const std::string path_;
        uint64_t length_ = 0;
    };

    // Whether a failure to write the file would stop the database.
    bool is_essential(const std::filesystem::path &path) const {
        if (BackgroundJobs::is_flushing || path.parent_path() == directory_ + "/synced") return true;

        std::string name = path.filename();
        bool becomes_current = path.extension() == ".dbtmp" && leading_number(name) > 0;
        return path.parent_path() == directory_ + "/db" && (is_log(name) || is_manifest(name) || becomes_current);
    }

    rocksdb::IOStatus repeat(const std::function<rocksdb::IOStatus()> &attempt) {
        auto status = outlast_shortage(attempt);
        if (!status.IsNoSpace()) return status;

        ++waiting_;
        // The last interval lets the fsyncs finish that `check_syncable` has already admitted.
        for (bool is_last = false; !is_last && status.IsNoSpace();) {
            is_last = !is_enabled_;
            std::this_thread::sleep_for(RETRY_INTERVAL);
            status = outlast_shortage(attempt);
        }

        if (status.IsNoSpace()) has_failed_ = true;
        --waiting_;
        return status;
    }

    // Unlike a full disk, a shortage is no reason to reject new batches, which need no descriptor.
    rocksdb::IOStatus outlast_shortage(const std::function<rocksdb::IOStatus()> &attempt) const {
        auto status = attempt();
        while (is_shortage(status) && is_enabled_) {
            std::this_thread::sleep_for(RETRY_INTERVAL);
            status = attempt();
        }
        return status;
    }

    const std::string directory_;
    std::atomic<bool> is_enabled_{false};
    std::atomic<bool> has_failed_{false};
    std::atomic<int> waiting_{0};
};

} // namespace raftyard::rocks::detail
