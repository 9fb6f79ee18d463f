// Finds the errors that the iterators of RocksDB lose before version 8.6.3.
//
// Such an iterator can forget that a read has failed, when it enters a table or skips a deleted range. It continues
// without that level, so it omits pairs and returns overwritten ones, and its status stays OK. No later call reveals
// the error. The filesystem below RocksDB therefore checks each block that an iterator reads.
#pragma once

#include <rocksdb/file_system.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>

#include <cstring>
#include <filesystem>
#include <utility>

namespace raftyard::rocks::detail {

// Records the first failed read of a table that this thread makes during the watch's lifetime.
class ReadWatch {
public:
    explicit ReadWatch(rocksdb::Status &failure) : failure_(failure) { current = this; }
    ReadWatch(const ReadWatch &) = delete;
    ~ReadWatch() { current = nullptr; }

    // The `table_filter` of a watched iterator. RocksDB calls it only for a table that it has opened successfully.
    static bool on_table_opened(const rocksdb::TableProperties &) {
        if (current) current->opening = nullptr;
        return true;
    }

    void report(const rocksdb::Status &status) {
        if (failure_.ok()) failure_ = status;
    }

    static inline thread_local ReadWatch *current = nullptr;
    // The table whose metadata RocksDB is loading. Those reads are not single blocks.
    const rocksdb::FSRandomAccessFile *opening = nullptr;

private:
    rocksdb::Status &failure_;
};

} // namespace raftyard::rocks::detail

#if ROCKSDB_MAJOR * 10000 + ROCKSDB_MINOR * 100 + ROCKSDB_PATCH < 80603

namespace ROCKSDB_NAMESPACE {
// The affected versions export this function, but do not install its header.
uint32_t ComputeBuiltinChecksum(ChecksumType type, const char *data, size_t size);
} // namespace ROCKSDB_NAMESPACE

namespace raftyard::rocks::detail {

class WatchedTable : public rocksdb::FSRandomAccessFileOwnerWrapper {
public:
    WatchedTable(std::unique_ptr<rocksdb::FSRandomAccessFile> file, std::string path)
        : FSRandomAccessFileOwnerWrapper(std::move(file)), path_(std::move(path)) {}

    ~WatchedTable() override {
        ReadWatch *watch = ReadWatch::current;
        if (watch && watch->opening == this) watch->report(rocksdb::Status::Corruption("cannot load the table", path_));
    }

    // Finds the table's type of checksum. RocksDB itself rejects a footer that is invalid.
    rocksdb::IOStatus read_footer(uint64_t file_bytes) {
        if (file_bytes < FOOTER_BYTES) return {};

        char scratch[FOOTER_BYTES];
        rocksdb::Slice footer;
        auto status = read_unaligned(file_bytes - FOOTER_BYTES, FOOTER_BYTES, {}, &footer, scratch, nullptr);
        if (status.ok() && footer.ends_with(MAGIC)) checksum_ = static_cast<rocksdb::ChecksumType>(footer[0]);
        return status;
    }

    rocksdb::IOStatus Read(uint64_t offset, size_t size, const rocksdb::IOOptions &options, rocksdb::Slice *result,
                           char *scratch, rocksdb::IODebugContext *debug) const override {
        auto status = read_unaligned(offset, size, options, result, scratch, debug);
        ReadWatch *watch = ReadWatch::current;
        if (!watch) return status;

        if (status.ok() && watch->opening != this && (result->size() != size || !is_intact(*result))) {
            status = rocksdb::IOStatus::Corruption("bad block at offset " + std::to_string(offset), path_);
        }
        if (!status.ok()) watch->report(status);
        return status;
    }

    rocksdb::IOStatus MultiRead(rocksdb::FSReadRequest *requests, size_t count, const rocksdb::IOOptions &options,
                                rocksdb::IODebugContext *debug) override {
        return FSRandomAccessFile::MultiRead(requests, count, options, debug);
    }

    // With direct I/O, or if the file cannot prefetch, RocksDB would read several blocks or parts of blocks at once.
    bool use_direct_io() const override { return false; }

    rocksdb::IOStatus Prefetch(uint64_t offset, size_t size, const rocksdb::IOOptions &options,
                               rocksdb::IODebugContext *debug) override {
        auto status = rocksdb::IOStatus::NotSupported();
        if (!target()->use_direct_io()) status = target()->Prefetch(offset, size, options, debug);
        return ReadWatch::current ? rocksdb::IOStatus() : status;
    }

private:
    // A footer starts with the type of checksum, and ends with this number. Only `format_version` 0 has another footer.
    static constexpr size_t FOOTER_BYTES = 53;
    static constexpr char MAGIC[] = "\xf7\xcf\xf4\x85\xb7\x41\xe2\x88";

    rocksdb::IOStatus read_unaligned(uint64_t offset, size_t size, const rocksdb::IOOptions &options,
                                     rocksdb::Slice *result, char *scratch, rocksdb::IODebugContext *debug) const {
        if (!target()->use_direct_io()) return target()->Read(offset, size, options, result, scratch, debug);

        size_t page = target()->GetRequiredBufferAlignment();
        size_t skipped = offset % page;
        size_t padded = (skipped + size + page - 1) / page * page;
        std::vector<char> buffer(padded + page);
        char *aligned = buffer.data() + page - reinterpret_cast<uintptr_t>(buffer.data()) % page;

        rocksdb::Slice pages;
        auto status = target()->Read(offset - skipped, padded, options, &pages, aligned, debug);
        pages.remove_prefix(std::min(skipped, pages.size()));
        *result = {scratch, pages.ToStringView().copy(scratch, size)};
        return status;
    }

    // A block ends with the little-endian checksum of its other bytes.
    bool is_intact(rocksdb::Slice block) const {
        if (block.size() <= sizeof(uint32_t)) return false;

        size_t covered = block.size() - sizeof(uint32_t);
        uint32_t stored = 0;
        for (size_t index = block.size(); index > covered; --index) {
            stored = stored << 8 | static_cast<unsigned char>(block[index - 1]);
        }
        return stored == rocksdb::ComputeBuiltinChecksum(checksum_, block.data(), covered);
    }

    const std::string path_;
    rocksdb::ChecksumType checksum_ = rocksdb::kCRC32c;
};

class WatchedTables : public rocksdb::FileSystemWrapper {
public:
    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "RaftyardWatchedTables"; }

    rocksdb::IOStatus NewRandomAccessFile(const std::string &path, const rocksdb::FileOptions &options,
                                          std::unique_ptr<rocksdb::FSRandomAccessFile> *file,
                                          rocksdb::IODebugContext *debug) override {
        auto status = target()->NewRandomAccessFile(path, options, file, debug);
        if (std::filesystem::path(path).extension() != ".sst") return status;

        uint64_t size = 0;
        if (status.ok()) status = target()->GetFileSize(path, {}, &size, debug);
        if (status.ok()) {
            auto table = std::make_unique<WatchedTable>(std::move(*file), path);
            status = table->read_footer(size);
            *file = std::move(table);
        }

        if (ReadWatch *watch = ReadWatch::current) {
            watch->report(status);
            watch->opening = file->get();
        }
        return status;
    }
};

inline std::shared_ptr<rocksdb::FileSystem> watch_reads(std::shared_ptr<rocksdb::FileSystem> files) {
    return std::make_shared<WatchedTables>(files);
}

} // namespace raftyard::rocks::detail

#else

namespace raftyard::rocks::detail {
inline std::shared_ptr<rocksdb::FileSystem> watch_reads(std::shared_ptr<rocksdb::FileSystem> files) { return files; }
} // namespace raftyard::rocks::detail

#endif
