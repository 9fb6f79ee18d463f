// Sends a range as table files. docs/internals/rocksdb.md describes the format.
#pragma once

#include "cursor.hpp"
#include "scratch.hpp"

#include <rocksdb/sst_file_writer.h>

namespace raftyard::rocks::detail {

// The limits of one call of a source. The cluster paces a copy only between those calls.
inline constexpr size_t STEP_BYTES_MAX = 1 << 20;
inline constexpr size_t STEP_PAIRS_MAX = 16384;
// Larger tables would keep the receiver waiting, and many small tables could stall its writes in level 0.
inline constexpr size_t STEPS_PER_TABLE = 32;
inline constexpr char SUMMARY_FILE[] = "summary";

inline void append_field(std::string &encoded, std::string_view field) {
    encoded.append(std::to_string(field.size())).append(":").append(field);
}

inline std::string summary(const Bounds &bounds, size_t tables) {
    std::string encoded;
    for (const auto &field : {std::string(LAYOUT_VERSION), bounds.start, bounds.end, std::to_string(tables)}) {
        append_field(encoded, field);
    }
    return encoded;
}

inline std::string table_name(size_t number) { return std::to_string(number) + ".sst"; }

struct TableWriter : rocksdb::SstFileWriter {
    TableWriter(const rocksdb::Options &options, const std::string &path)
        : SstFileWriter(rocksdb::EnvOptions(options), options, nullptr, /*invalidate_page_cache=*/false) {
        check_transfer(Open(path));
    }
};

// Writes and sends one table at a time.
class TableSource : public Source {
public:
    TableSource(const Database &database, std::atomic<size_t> &memory_files, Range range, std::string directory,
                bool is_plaintext)
        : database_(database), cursor_(database, range, uncached()),
          scratch_(*database->GetEnv(), memory_files, std::move(directory), is_plaintext) {}

    Chunk next(size_t bytes_max) override {
        if (reader_) return send_file(std::clamp<size_t>(bytes_max, 1, STEP_BYTES_MAX));
        if (is_complete_) return {};

        if (steps_++ == 0) cursor_.advance();
        if (cursor_.is_valid()) return write_table();

        is_complete_ = true;
        scratch_.start_file(file_name());
        check_transfer(WriteStringToFile(&scratch_.env(), summary(cursor_.bounds, tables_), scratch_.path()));
        return start_sending();
    }

private:
    std::string file_name() const { return is_complete_ ? SUMMARY_FILE : table_name(tables_); }

    Chunk write_table() {
        if (!writer_) start_table();
        copy_pairs();
        if (cursor_.is_valid() && steps_ % STEPS_PER_TABLE != 0) return Pending{};

        finish_table();
        return start_sending();
    }

    void start_table() {
        scratch_.start_file(file_name());

        rocksdb::Options options = database_->GetOptions();
        options.env = &scratch_.env();
        writer_.emplace(options, scratch_.path());
    }

    std::string start_sending() {
        reader_.emplace(scratch_.read_file());
        return file_header(file_name(), reader_->remaining());
    }

    std::string send_file(size_t bytes_max) {
        std::string chunk = reader_->read(bytes_max);
        if (reader_->remaining() == 0) {
            reader_.reset();
            scratch_.delete_file();
            ++tables_;
        }
        return chunk;
    }

    void copy_pairs() {
        size_t size = 0, pairs = 0;
        do {
            check_transfer(writer_->Put(cursor_.key(), cursor_.value()));
            size += cursor_.pair_bytes();
        } while (cursor_.advance() && size < STEP_BYTES_MAX && ++pairs < STEP_PAIRS_MAX);
    }

    // A range deletion does not affect the pairs of its own table. One deletion for the whole range would overlap all
    // tables, and RocksDB would then ingest them all into level 0.
    void finish_table() {
        std::string end = cursor_.is_valid() ? cursor_.key().ToString() : cursor_.bounds.end;
        check_transfer(writer_->DeleteRange(table_start_, end));
        check_transfer(writer_->Finish());
        writer_.reset();
        table_start_ = end;
    }

    const Database &database_;
    Cursor cursor_;
    Scratch scratch_;
    std::string table_start_ = cursor_.bounds.start;
    std::optional<TableWriter> writer_;
    std::optional<FileReader> reader_;
    size_t steps_ = 0, tables_ = 0;
    bool is_complete_ = false;
};

// The input of a checksum. Unlike the bytes of a table, it depends only on the pairs.
class PairSource : public Source {
public:
    PairSource(const Database &database, Range range) : cursor_(database, range, uncached()) {}

    Chunk next(size_t bytes_max) override {
        std::string chunk;
        while (chunk.size() < bytes_max && cursor_.advance()) {
            append_field(chunk, user_key(cursor_.key()));
            append_field(chunk, cursor_.value().ToStringView());
        }
        return chunk;
    }

private:
    Cursor cursor_;
};

} // namespace raftyard::rocks::detail
