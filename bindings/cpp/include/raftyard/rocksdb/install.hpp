// Replaces a range with the tables of a snapshot, atomically with the records.
#pragma once

#include "transfer.hpp"

#include <rocksdb/snapshot.h>
#include <rocksdb/sst_file_reader.h>

#include <map>

namespace raftyard::rocks::detail {

class Installation {
public:
    Installation(const Database &database, const Bounds &bounds, const TransferDirectory &directory)
        : database_(database), bounds_(bounds), directory_(directory) {}

    // The table must be fsynced.
    void add_table(const std::string &path) {
        // RocksDB would ingest a table with a corrupt block.
        rocksdb::SstFileReader table(database_->GetOptions());
        check_transfer(table.Open(path));
        check_transfer(table.VerifyChecksum(uncached()));

        tables_.push_back(path);
    }

    // Ingests the received tables, the deletions and the records with one atomic change of RocksDB's manifest.
    void commit(const Bounds &replaced, Records records) {
        add_deletion(replaced.start, tables_.empty() ? bounds_.end : bounds_.start);
        add_deletion(bounds_.end, replaced.end);

        std::vector ingestions{ingestion(database_.data(), tables_)};
        if (!records.empty()) ingestions.push_back(ingestion(database_.records(), {records_table(records)}));
        bool reclaims = database_.is_worth_reclaiming(replaced);

        // An ingestion is durable at once, and a power failure must not keep it while losing an earlier batch.
        database_.sync();
        ingest(ingestions);

        rocksdb::Slice start(replaced.start);
        rocksdb::Slice end(replaced.end);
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

    void add_deletion(const std::string &start, const std::string &end) {
        if (start >= end) return;

        tables_.push_back(directory_.path_of(table_name(tables_.size())));
        TableWriter writer(database_->GetOptions(), tables_.back());
        check_transfer(writer.DeleteRange(start, end));
        check_transfer(writer.Finish());
    }

    std::string records_table(Records records) const {
        std::map<std::string_view, std::optional<std::string_view>> sorted;
        for (Record record : records) sorted[record.key] = record.value;

        std::string path = directory_.path_of("records.sst");
        TableWriter writer(database_->GetOptions(database_.records()), path);
        for (auto [key, value] : sorted) check_transfer(value ? writer.Put(key, *value) : writer.Delete(key));
        check_transfer(writer.Finish());
        return path;
    }

    const Database &database_;
    const Bounds &bounds_;
    const TransferDirectory &directory_;
    std::vector<std::string> tables_;
};

} // namespace raftyard::rocks::detail
