// Receives the stream of a snapshot, and verifies each table as soon as it is complete.
#pragma once

#include "install.hpp"

namespace raftyard::rocks::detail {

class TableSink : public Sink {
public:
    TableSink(const Database &database, Range range, std::string directory)
        : env_(*database->GetEnv()), bounds_(range), directory_(env_, std::move(directory)),
          installation_(database, bounds_, directory_) {}

    void write(std::string_view chunk) override {
        while (!chunk.empty()) {
            if (is_complete_) reject();

            if (file_) append(take_prefix(chunk, missing_));
            else if (header_.read(chunk)) start_file();
        }
    }

    void finish(const Install &install) override {
        if (!is_complete_) reject();
        installation_.commit(Bounds(install.replaced), install.records);
    }

private:
    static constexpr size_t SUMMARY_BYTES_MAX = 16 << 20;
    // An fsync of the Raft log may have to wait for this much data. `bytes_per_sync` does not apply to plain files.
    static constexpr size_t UNSYNCED_BYTES_MAX = 2 << 20;
    // A table ends with one of these numbers. The second is that of `format_version` 0.
    static constexpr uint64_t MAGICS[] = {0x88e241b785f4cff7, 0xdb4775248b80fb57};
    static constexpr size_t MAGIC_BYTES = 8;

    [[noreturn]] static void reject() {
        throw Error(RAFTYARD_WRONG_DATA, "the snapshot is incomplete, or has another range or format; use the same "
                                         "store and encryption key for all nodes and backups");
    }

    void start_file() {
        std::string name = header_.name();
        missing_ = header_.length();
        bool is_expected = name == SUMMARY_FILE ? missing_ <= SUMMARY_BYTES_MAX : name == table_name(tables_);
        if (!is_expected || missing_ == 0) reject();

        path_ = directory_.path_of(name);
        check_transfer(env_.NewWritableFile(path_, &file_, {}));
    }

    void append(std::string_view bytes) {
        check_transfer(file_->Append(bytes));
        tail_ = last_bytes(tail_ + last_bytes(bytes));
        missing_ -= bytes.size();
        if (missing_ > 0) return sync_in_steps(bytes.size());

        header_.name() == SUMMARY_FILE ? finish_summary() : finish_table();
        header_ = {};
    }

    void sync_in_steps(size_t appended) {
        unsynced_ += appended;
        if (unsynced_ < UNSYNCED_BYTES_MAX) return;

        check_transfer(file_->Flush());
        check_transfer(file_->Sync());
        unsynced_ = 0;
    }

    static std::string last_bytes(std::string_view bytes) {
        return std::string(bytes.substr(bytes.size() - std::min(bytes.size(), MAGIC_BYTES)));
    }

    void finish_table() {
        close_durably(std::move(file_));
        if (std::count(std::begin(MAGICS), std::end(MAGICS), from_little_endian(tail_)) == 0) store_verbatim();

        installation_.add_table(path_);
        evict_table();
        ++tables_;
    }

    // The table would otherwise displace data that clients read from the page cache. A failure is harmless.
    void evict_table() const {
        std::unique_ptr<rocksdb::RandomAccessFile> table;
        if (env_.NewRandomAccessFile(path_, &table, {}).ok()) table->InvalidateCache(0, 0).PermitUncheckedError();
    }

    void finish_summary() {
        check_transfer(std::exchange(file_, nullptr)->Close());

        std::string expected = summary(bounds_, tables_);
        if (content() != expected) store_verbatim();
        if (content() != expected) reject();

        installation_.prepare();
        is_complete_ = true;
    }

    std::string content() const {
        std::string bytes;
        check_transfer(rocksdb::ReadFileToString(&env_, path_, &bytes));
        return bytes;
    }

    // The `Env` can read a file that has arrived encrypted only if that file is written without the `Env`.
    void store_verbatim() {
        if (!is_encrypted(env_, path_)) reject();

        FileReader received(env_, path_);
        std::string verbatim = directory_.path_of("verbatim-" + header_.name());

        // An encrypted `Env` of RocksDB asserts that a file is not shorter than the prefix that it adds.
        uint64_t stored_bytes = 0;
        check_transfer(rocksdb::Env::Default()->GetFileSize(path_, &stored_bytes));
        if (stored_bytes > 2 * received.remaining()) reject();

        auto plain = rocksdb::NewCompositeEnv(std::make_shared<ErrnoCodes>(rocksdb::FileSystem::Default()));
        std::unique_ptr<rocksdb::WritableFile> file;
        check_transfer(plain->NewWritableFile(verbatim, &file, {}));
        while (received.remaining() > 0) check_transfer(file->Append(received.read(STEP_BYTES_MAX)));
        close_durably(std::move(file));

        check_transfer(env_.RenameFile(verbatim, path_));
    }

    static void close_durably(std::unique_ptr<rocksdb::WritableFile> file) {
        check_transfer(file->Flush());
        check_transfer(file->Fsync());
        check_transfer(file->Close());
    }

    rocksdb::Env &env_;
    const Bounds bounds_;
    const TransferDirectory directory_;
    Installation installation_;
    size_t tables_ = 0;
    bool is_complete_ = false;

    // The file that is being received.
    HeaderReader header_;
    std::string path_;
    std::unique_ptr<rocksdb::WritableFile> file_;
    uint64_t missing_ = 0;
    uint64_t unsynced_ = 0;
    std::string tail_;
};

} // namespace raftyard::rocks::detail
