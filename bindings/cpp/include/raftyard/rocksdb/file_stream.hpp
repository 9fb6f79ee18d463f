// Turns files into a stream of bytes and back, through the application's `Env`. The stream has the format that the
// library uses for `Files`, because earlier releases of the store have sent and backed up their snapshots in that way.
#pragma once

#include "errors.hpp"

#include <rocksdb/env.h>

#include <algorithm>

namespace raftyard::rocks::detail {

// A file's header has the length of the name, the name, the length of the content, and zeros.
inline constexpr size_t NAME_LENGTH_BYTES = 2;
inline constexpr size_t FILE_LENGTH_BYTES = 8;
inline constexpr size_t HEADER_ZEROS = 17;

inline std::string to_little_endian(uint64_t number, size_t size) {
    std::string encoded;
    for (; encoded.size() < size; number >>= 8) encoded += static_cast<char>(number);
    return encoded;
}

inline uint64_t from_little_endian(std::string_view encoded) {
    uint64_t number = 0;
    for (; !encoded.empty(); encoded.remove_suffix(1)) number = number << 8 | static_cast<uint8_t>(encoded.back());
    return number;
}

inline std::string file_header(const std::string &name, uint64_t length) {
    return to_little_endian(name.size(), NAME_LENGTH_BYTES) + name + to_little_endian(length, FILE_LENGTH_BYTES) +
           std::string(HEADER_ZEROS, '\0');
}

// Removes up to `size` bytes from the start of `chunk`, and returns them.
inline std::string_view take_prefix(std::string_view &chunk, size_t size) {
    std::string_view prefix = chunk.substr(0, size);
    chunk.remove_prefix(prefix.size());
    return prefix;
}

// Collects the header of one file from any number of chunks.
class HeaderReader {
public:
    // Consumes the header's bytes in `chunk`, and returns whether the header is complete.
    bool read(std::string_view &chunk) {
        while (missing() > 0 && !chunk.empty()) bytes_ += take_prefix(chunk, missing());
        return missing() == 0;
    }

    std::string name() const { return bytes_.substr(NAME_LENGTH_BYTES, name_bytes()); }
    uint64_t length() const {
        return from_little_endian(bytes_.substr(NAME_LENGTH_BYTES + name_bytes(), FILE_LENGTH_BYTES));
    }

private:
    size_t name_bytes() const { return from_little_endian(bytes_.substr(0, NAME_LENGTH_BYTES)); }
    size_t missing() const {
        return NAME_LENGTH_BYTES + name_bytes() + FILE_LENGTH_BYTES + HEADER_ZEROS - bytes_.size();
    }

    std::string bytes_;
};

class FileReader {
public:
    FileReader(rocksdb::Env &env, const std::string &path) {
        check_transfer(env.GetFileSize(path, &remaining_));
        check_transfer(env.NewSequentialFile(path, &file_, {}));
    }

    uint64_t remaining() const { return remaining_; }

    std::string read(size_t bytes_max) {
        std::string scratch(std::min<uint64_t>(bytes_max, remaining_), '\0');
        rocksdb::Slice chunk;
        check_transfer(file_->Read(scratch.size(), &chunk, scratch.data()));
        if (chunk.empty()) throw Error(RAFTYARD_STORAGE, "a file of a snapshot is truncated; check the disk");

        remaining_ -= chunk.size();
        return chunk.ToString();
    }

private:
    std::unique_ptr<rocksdb::SequentialFile> file_;
    uint64_t remaining_ = 0;
};

// Whether this host's disk has other bytes for a file than `env` reads from it. The file must not be empty.
inline bool is_encrypted(rocksdb::Env &env, const std::string &path) {
    constexpr size_t COMPARED_BYTES = 64;

    auto status = rocksdb::Env::Default()->FileExists(path);
    if (status.IsNotFound()) return false;
    check_transfer(status);

    FileReader stored(*rocksdb::Env::Default(), path);
    return stored.remaining() > 0 && stored.read(COMPARED_BYTES) != FileReader(env, path).read(COMPARED_BYTES);
}

// Deletes everything in a directory. It ignores errors, because the store tries again when it opens.
inline void empty_directory(rocksdb::Env &env, const std::string &directory) {
    std::vector<std::string> names;
    env.GetChildren(directory, &names).PermitUncheckedError();

    for (const auto &name : names) {
        std::string path = directory + "/" + name;
        if (name == "." || name == ".." || env.DeleteFile(path).ok()) continue;

        empty_directory(env, path);
        env.DeleteDir(path).PermitUncheckedError();
    }
}

// The directory of one transfer, which exists from its first file until this object is destroyed.
class TransferDirectory {
public:
    TransferDirectory(rocksdb::Env &env, std::string path) : env_(env), path_(std::move(path)) {}
    TransferDirectory(const TransferDirectory &) = delete;

    ~TransferDirectory() {
        empty_directory(env_, path_);
        env_.DeleteDir(path_).PermitUncheckedError();
    }

    std::string path_of(const std::string &name) const {
        check_transfer(env_.CreateDirIfMissing(path_));
        return path_ + "/" + name;
    }

private:
    rocksdb::Env &env_;
    const std::string path_;
};

} // namespace raftyard::rocks::detail
