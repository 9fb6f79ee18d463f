// Holds the files of an outgoing snapshot until they are sent. Writing and deleting them on the disk would delay the
// fsyncs of the Raft log, so they stay in memory if possible.
#pragma once

#include "file_stream.hpp"

#include <sys/mman.h>
#include <unistd.h>

#include <atomic>
#include <optional>

namespace raftyard::rocks::detail {

// A file in the kernel's memory. On the heap, each arena of the allocator would keep the space of a table.
class MemoryFile {
public:
    // `count` is the number of such files in the store.
    explicit MemoryFile(std::atomic<size_t> &count) : count_(count) {
        if (++count_ <= FILES_MAX) descriptor_ = memfd_create("raftyard-snapshot", MFD_CLOEXEC);
    }
    MemoryFile(const MemoryFile &) = delete;

    ~MemoryFile() {
        if (descriptor_ >= 0) close(descriptor_);
        --count_;
    }

    std::string path() const { return "/proc/self/fd/" + std::to_string(descriptor_); }
    bool is_usable() const { return descriptor_ >= 0 && access(path().c_str(), R_OK | W_OK) == 0; }

private:
    // A backup reads this many snapshots of a node at once.
    static constexpr size_t FILES_MAX = 2;

    std::atomic<size_t> &count_;
    int descriptor_ = -1;
};

// Has one file at a time.
class Scratch {
public:
    Scratch(rocksdb::Env &disk, std::atomic<size_t> &memory_files, std::string directory, bool is_plaintext)
        : disk_(disk), memory_files_(memory_files), directory_(disk, std::move(directory)),
          is_plaintext_(is_plaintext) {}

    // The caller then writes the file to `path()` through `env()`.
    void start_file(const std::string &name) {
        name_ = name;
        if (!memory_.emplace(memory_files_).is_usable() || would_encrypt()) memory_.reset();
    }

    rocksdb::Env &env() const { return memory_ ? *rocksdb::Env::Default() : disk_; }
    std::string path() const { return memory_ ? memory_->path() : disk_path(); }

    // The stream may become a backup, so an encrypted file is sent as it is on the disk.
    FileReader read_file() const {
        bool is_verbatim = !is_plaintext_ && is_encrypted(env(), path());
        return FileReader(is_verbatim ? *rocksdb::Env::Default() : env(), path());
    }

    void delete_file() {
        if (memory_) memory_.reset();
        else check_transfer(disk_.DeleteFile(disk_path()));
    }

private:
    std::string disk_path() const { return directory_.path_of(name_); }

    // An `Env` may encrypt only some files, so the probe has the name of the real file.
    bool would_encrypt() const {
        if (is_plaintext_) return false;

        std::string probe = disk_path();
        check_transfer(WriteStringToFile(&disk_, "This file shows whether the Env encrypts.", probe));
        bool encrypts = is_encrypted(disk_, probe);
        check_transfer(disk_.DeleteFile(probe));
        return encrypts;
    }

    rocksdb::Env &disk_;
    std::atomic<size_t> &memory_files_;
    const TransferDirectory directory_;
    const bool is_plaintext_;
    std::string name_;
    std::optional<MemoryFile> memory_;
};

} // namespace raftyard::rocks::detail
