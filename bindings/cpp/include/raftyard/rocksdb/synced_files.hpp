// Detects that RocksDB's log or manifest has lost bytes that were fsynced.
//
// RocksDB treats a short, corrupt or missing log, and a short manifest, as the result of a power failure. It then opens
// with the tables that each column family has flushed, so the data and the positions may be from different moments. A
// power failure loses only unsynced bytes, so a marker with the length and the checksum of the fsynced bytes tells the
// two cases apart.
#pragma once

#include "markers.hpp"

#include <endian.h>

#include <atomic>
#include <cstring>
#include <filesystem>
#include <map>
#include <mutex>

namespace raftyard::rocks::detail {

inline bool is_log(const std::string &name) { return std::filesystem::path(name).extension() == ".log"; }
inline bool is_manifest(const std::string &name) { return name.rfind("MANIFEST-", 0) == 0; }
inline uint64_t leading_number(const std::string &text) { return std::strtoull(text.c_str(), nullptr, 10); }

// The length and the checksum of a file that grows. The algorithm is part of the stored layout.
class Digest {
public:
    void add(rocksdb::Slice data) {
        const char *next = data.data();
        const char *end = next + data.size();
        while (next != end && length_ % 8 != 0) add_byte(*next++);

        uint64_t sum = sum_;
        for (; end - next >= 8; next += 8) {
            uint64_t word;
            std::memcpy(&word, next, 8);
            sum = mix(sum ^ le64toh(word));
            length_ += 8;
        }
        sum_ = sum;

        while (next != end) add_byte(*next++);
    }

    uint64_t length() const { return length_; }
    std::string text() const { return std::to_string(length_) + "-" + std::to_string(sum_); }

private:
    // This is a bijection, so a change of one word always changes the checksum.
    static uint64_t mix(uint64_t value) {
        value *= 0x9e3779b97f4a7c15;
        return value ^ value >> 29;
    }

    void add_byte(char byte) {
        sum_ ^= uint64_t{static_cast<unsigned char>(byte)} << length_ % 8 * 8;
        if (++length_ % 8 == 0) sum_ = mix(sum_);
    }

    uint64_t length_ = 0;
    uint64_t sum_ = 1;
};

// Keeps a marker with the name "FILE@DIGEST" for each log and manifest. A marker never runs ahead of its file.
class SyncedFiles : public rocksdb::FileSystemWrapper {
public:
    SyncedFiles(const std::shared_ptr<FileSystem> &files, std::string database, const std::string &markers)
        : FileSystemWrapper(files), database_(std::move(database)), markers_(files, markers) {}

    const char *Name() const override { return "RaftyardSyncedFiles"; }

    // Reads the markers, and returns the names of their files. Call this before RocksDB opens the database.
    std::vector<std::string> load() {
        std::vector<std::string> names;
        for (const auto &marker : markers_.list()) {
            size_t separator = marker.find('@');
            if (separator == std::string::npos) continue;

            names.push_back(marker.substr(0, separator));
            digests_[names.back()] = marker.substr(separator + 1);
        }
        return names;
    }

    // Whether a file that `load` has returned still starts with the bytes that were fsynced.
    bool is_intact(const std::string &name) const {
        std::unique_ptr<rocksdb::FSSequentialFile> file;
        auto status = target()->NewSequentialFile(database_ + "/" + name, {}, &file, nullptr);
        if (status.IsPathNotFound()) return false;
        check(status);

        const std::string &expected = digests_.at(name);
        std::string scratch(256 << 10, 0);
        Digest digest;
        while (uint64_t missing = leading_number(expected) - digest.length()) {
            rocksdb::Slice chunk;
            check(file->Read(std::min<uint64_t>(missing, scratch.size()), {}, &chunk, scratch.data(), nullptr));
            if (chunk.empty()) return false;
            digest.add(chunk);
        }
        return digest.text() == expected;
    }

    // Durably deletes a file's marker.
    rocksdb::IOStatus forget(const std::string &name) {
        std::lock_guard lock(mutex_);
        auto entry = digests_.extract(name);
        if (!entry) return {};

        auto status = markers_.remove(name + "@" + entry.mapped());
        return status.ok() ? markers_.sync() : status;
    }

    // Deletes the markers of earlier manifests, and of the logs before `first_log`. A leftover marker is harmless.
    void forget_obsolete(uint64_t first_log) {
        std::lock_guard lock(mutex_);
        for (auto entry = digests_.begin(); entry != digests_.end();) {
            const auto &[name, digest] = *entry;
            bool is_obsolete = is_log(name) ? leading_number(name) < first_log : name != manifest_;
            bool is_removed = is_obsolete && markers_.remove(name + "@" + digest).ok();
            entry = is_removed ? digests_.erase(entry) : std::next(entry);
        }
    }

    rocksdb::IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options,
                                      std::unique_ptr<rocksdb::FSWritableFile> *file,
                                      rocksdb::IODebugContext *debug) override {
        std::string name = std::filesystem::path(path).filename();
        // A checkpoint has files with the same names in another directory.
        bool is_tracked = (is_log(name) || is_manifest(name)) && path == database_ + "/" + name;
        if (!is_tracked) return target()->NewWritableFile(path, options, file, debug);

        // After a crash, RocksDB may overwrite a manifest that it had not started to use.
        auto status = forget(name);
        if (status.ok() && is_log(name) && current_log_) status = sync_current_log();
        if (status.ok()) status = target()->NewWritableFile(path, options, file, debug);
        if (!status.ok()) return status;

        auto written = std::make_shared<Written>(name);
        if (is_log(name)) current_log_ = written;
        *file = std::make_unique<File>(std::move(*file), *this, written);
        return status;
    }

private:
    // The bytes that RocksDB has appended to a file. One thread may append while another thread fsyncs.
    class Written {
    public:
        explicit Written(std::string file) : name(std::move(file)) {}

        rocksdb::IOStatus add(rocksdb::Slice data, rocksdb::IOStatus status) {
            std::lock_guard lock(mutex_);
            // A failed append may have written a part of its data.
            has_failed_ |= !status.ok();
            if (!has_failed_) appended_.add(data);
            return status;
        }

        // A file may buffer its appends, and an fsync covers only those that it has flushed.
        void note_flushed() {
            std::lock_guard lock(mutex_);
            flushed_ = appended_;
        }

        Digest flushed() const {
            std::lock_guard lock(mutex_);
            return flushed_;
        }

        const std::string name;
        // Opening the file again would make an encrypted `Env` append a second prefix.
        std::atomic<rocksdb::FSWritableFile *> open_file{nullptr};

    private:
        mutable std::mutex mutex_;
        Digest appended_;
        Digest flushed_;
        bool has_failed_ = false;
    };

    class File : public rocksdb::FSWritableFileOwnerWrapper {
    public:
        File(std::unique_ptr<FSWritableFile> file, SyncedFiles &owner, std::shared_ptr<Written> written)
            : FSWritableFileOwnerWrapper(std::move(file)), owner_(owner), written_(std::move(written)) {
            written_->open_file = this;
        }
        ~File() override { written_->open_file = nullptr; }

        rocksdb::IOStatus Append(const rocksdb::Slice &data, const rocksdb::IOOptions &options,
                                 rocksdb::IODebugContext *debug) override {
            return written_->add(data, target()->Append(data, options, debug));
        }

        rocksdb::IOStatus Append(const rocksdb::Slice &data, const rocksdb::IOOptions &options,
                                 const rocksdb::DataVerificationInfo &info, rocksdb::IODebugContext *debug) override {
            return written_->add(data, target()->Append(data, options, info, debug));
        }

        rocksdb::IOStatus Flush(const rocksdb::IOOptions &options, rocksdb::IODebugContext *debug) override {
            auto status = target()->Flush(options, debug);
            if (status.ok()) written_->note_flushed();
            return status;
        }

        rocksdb::IOStatus Sync(const rocksdb::IOOptions &options, rocksdb::IODebugContext *debug) override {
            return owner_.sync(*written_, [&] { return target()->Sync(options, debug); });
        }

        rocksdb::IOStatus Fsync(const rocksdb::IOOptions &options, rocksdb::IODebugContext *debug) override {
            return owner_.sync(*written_, [&] { return target()->Fsync(options, debug); });
        }

    private:
        SyncedFiles &owner_;
        const std::shared_ptr<Written> written_;
    };

    // Runs before RocksDB starts the next log. A power failure could otherwise cut the older file at the end of a
    // batch, and RocksDB would replay the newer file without noticing the gap.
    rocksdb::IOStatus sync_current_log() {
        // RocksDB closes its newest log only if it has failed to start using that file.
        rocksdb::FSWritableFile *log = current_log_->open_file;
        if (!log) return {};

        auto status = log->Fsync({}, nullptr);
        return status.ok() ? markers_.sync() : status;
    }

    rocksdb::IOStatus sync(const Written &written, const std::function<rocksdb::IOStatus()> &fsync) {
        Digest digest = written.flushed();
        auto status = fsync();
        if (status.ok() && digest.length() > 0) status = mark(written.name, digest);

        // Only a change of the manifest lets tables get ahead of a log, so the fsync of a log needs no second fsync.
        return status.ok() && is_manifest(written.name) ? markers_.sync() : status;
    }

    rocksdb::IOStatus mark(const std::string &name, const Digest &digest) {
        std::lock_guard lock(mutex_);
        if (is_manifest(name)) manifest_ = name;

        auto known = digests_.find(name);
        if (known != digests_.end() && leading_number(known->second) >= digest.length()) return {};

        std::string marker = name + "@" + digest.text();
        rocksdb::IOStatus status;
        if (known != digests_.end()) {
            status = markers_.replace(name + "@" + known->second, marker);
        } else {
            // A power failure must not keep the marker and lose the directory entry of its file.
            status = sync_directory(*target(), database_);
            if (status.ok()) status = markers_.add(marker);
        }

        if (status.ok()) digests_[name] = digest.text();
        return status;
    }

    const std::string database_;
    const Markers markers_;
    // RocksDB creates one log file at a time, and blocks its writers meanwhile.
    std::shared_ptr<Written> current_log_;

    std::mutex mutex_;
    std::map<std::string, std::string> digests_;
    std::string manifest_;
};

} // namespace raftyard::rocks::detail
