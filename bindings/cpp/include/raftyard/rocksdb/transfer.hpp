// Sends a range as table files, and installs those files. docs/internals/rocksdb.md describes the format.
#pragma once

#include "cursor.hpp"

#include <rocksdb/snapshot.h>
#include <rocksdb/sst_file_writer.h>

#include <map>

namespace raftyard::rocks::detail {

// The limits of one call of a source, during which its partition applies no commands.
inline constexpr size_t STEP_BYTES_MAX = 1 << 20;
inline constexpr size_t STEP_PAIRS_MAX = 16384;
// Larger tables would keep the receiver waiting, and many small tables could stall its writes in level 0.
inline constexpr size_t STEPS_PER_TABLE = 32;
inline constexpr char SUMMARY_FILE[] = "/summary";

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

inline std::string table_path(const std::string &directory, size_t number) {
    return directory + "/" + std::to_string(number) + ".sst";
}

struct TableWriter : rocksdb::SstFileWriter {
    TableWriter(const rocksdb::Options &options, const std::string &path)
        : SstFileWriter(rocksdb::EnvOptions(options), options, nullptr, /*invalidate_page_cache=*/false) {
        check_transfer(Open(path));
    }
};

// Writes one table at a time. The library sends and deletes each table before it asks for the next one.
class TableSource : public Source {
public:
    TableSource(const Database &database, Range range, std::string directory)
        : database_(database), cursor_(database, range, uncached()), directory_(std::move(directory)) {}

    ~TableSource() override {
        std::error_code ignored;
        std::filesystem::remove_all(directory_, ignored);
    }

    Chunk next(size_t) override {
        if (is_complete_) return {};
        if (steps_++ == 0) cursor_.advance();
        std::string part = directory_ + "/" + std::to_string(tables_);
        if (!writer_) create_directories(part);
        if (cursor_.is_valid()) {
            if (!writer_) writer_.emplace(database_->GetOptions(), table_path(part, tables_));
            copy_pairs();
            if (cursor_.is_valid() && steps_ % STEPS_PER_TABLE != 0) return Pending{};
            finish_table();
        }
        is_complete_ = !cursor_.is_valid();
        if (is_complete_) {
            std::string content = summary(cursor_.bounds, tables_);
            check_transfer(WriteStringToFile(database_->GetEnv(), content, part + SUMMARY_FILE));
        }
        return Files{part};
    }

private:
    static void create_directories(const std::string &path) {
        std::error_code error;
        std::filesystem::create_directories(path, error);

        if (error == std::errc::no_space_on_device) check_transfer(rocksdb::Status::NoSpace(path));
        if (error) check_transfer(rocksdb::Status::IOError(path, error.message()));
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
        ++tables_;
    }

    const Database &database_;
    Cursor cursor_;
    std::string directory_, table_start_ = cursor_.bounds.start;
    std::optional<TableWriter> writer_;
    size_t steps_ = 0, tables_ = 0;
    bool is_complete_ = false;
};

// Ingests the received tables, the deletions and the records with one atomic change of RocksDB's manifest.
class TableSink : public FileSink {
public:
    TableSink(const Database &database, const Staging &staging, Range range)
        : FileSink(staging), database_(database), bounds_(range) {}

    void finish(const Install &install) override {
        const std::string directory(install.directory);
        const Bounds replaced(install.replaced);
        std::vector ingestions{ingestion(database_.data(), data_tables(directory, replaced))};
        if (!install.records.empty()) {
            ingestions.push_back(ingestion(database_.records(), {records_table(directory, install.records)}));
        }
        bool reclaims = database_.is_worth_reclaiming(replaced);
        // An ingestion is durable at once, and a power failure must not keep it while losing an earlier batch.
        database_.sync();
        ingest(ingestions);
        rocksdb::Slice start(replaced.start), end(replaced.end);
        if (reclaims) database_->SuggestCompactRange(database_.data(), &start, &end).PermitUncheckedError();
    }

private:
    static rocksdb::IngestExternalFileArg ingestion(rocksdb::ColumnFamilyHandle *family,
                                                    std::vector<std::string> tables) {
        rocksdb::IngestExternalFileArg argument;
        argument.column_family = family;
        argument.external_files = std::move(tables);
        argument.options.move_files = true;
        argument.options.write_global_seqno = false;
        // RocksDB would otherwise accept a table with a corrupt block.
        argument.options.verify_checksums_before_ingest = true;
        return argument;
    }

    void ingest(const std::vector<rocksdb::IngestExternalFileArg> &ingestions) const {
        // Unless a snapshot exists, a table that overlaps nothing gets the sequence number 0. Its pairs would then
        // appear in the middle of a query that starts during the ingestion.
        rocksdb::ManagedSnapshot snapshot(database_.get());
        KeepIngestedTables::Scope scope;
        auto status = database_->IngestExternalFiles(ingestions);

        if (mentions(status, database_->GetName() + "/")) database_.check_read(status);
        check_transfer(status);
    }

    // Returns the received tables, and new tables that delete the rest of `replaced`.
    std::vector<std::string> data_tables(const std::string &directory, const Bounds &replaced) const {
        std::vector<std::string> tables;
        auto next_path = [&] { return table_path(directory, tables.size()); };
        while (std::filesystem::exists(next_path())) tables.push_back(next_path());
        std::string received, path = directory + SUMMARY_FILE;
        if (std::filesystem::exists(path)) check_transfer(ReadFileToString(database_->GetEnv(), path, &received));
        if (received != summary(bounds_, tables.size())) {
            throw Error(RAFTYARD_WRONG_DATA, "the snapshot is incomplete, or has another range or format; use the "
                                             "same store for all nodes and backups");
        }
        auto add_deletion = [&](const std::string &start, const std::string &end) {
            if (start >= end) return;
            TableWriter writer(database_->GetOptions(), tables.emplace_back(next_path()));
            check_transfer(writer.DeleteRange(start, end));
            check_transfer(writer.Finish());
        };
        add_deletion(replaced.start, tables.empty() ? bounds_.end : bounds_.start);
        add_deletion(bounds_.end, replaced.end);
        return tables;
    }

    std::string records_table(const std::string &directory, Records records) const {
        std::map<std::string_view, std::optional<std::string_view>> sorted;
        for (Record record : records) sorted[record.key] = record.value;
        std::string path = directory + "/records.sst";
        TableWriter writer(database_->GetOptions(database_.records()), path);
        for (auto [key, value] : sorted) check_transfer(value ? writer.Put(key, *value) : writer.Delete(key));
        check_transfer(writer.Finish());
        return path;
    }

    const Database &database_;
    Bounds bounds_;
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
