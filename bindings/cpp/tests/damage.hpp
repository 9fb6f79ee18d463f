// Arranges and damages the files of a RocksDB store.
#pragma once

#include "script_store.hpp"

#include <fstream>

inline std::string outcome_of(const std::function<void()> &call) {
    try {
        call();
        return "ok";
    } catch (const StoreError &error) {
        if (error.kind == StoreErrorKind::corrupt) return "corrupt";
        return error.kind == StoreErrorKind::no_space ? "no space" : "bad query";
    } catch (const std::exception &) {
        return "plain";
    }
}

#define EXPECT_OUTCOME(statement, expected) EXPECT_EQ(outcome_of([&] { statement; }), expected)

inline void flip_bit(const fs::path &path, uintmax_t offset, uint64_t bit = 0) {
    std::fstream file(path);
    int byte = file.seekg(static_cast<std::streamoff>(offset)).get();
    file.seekp(static_cast<std::streamoff>(offset)).put(static_cast<char>(byte ^ 1 << bit));
}

// Returns the files below `directory` whose names contain `part`, in order.
inline std::vector<fs::path> files_named(const fs::path &directory, const std::string &part) {
    std::vector<fs::path> found;
    for (const auto &entry : fs::recursive_directory_iterator(directory)) {
        if (entry.is_directory() || entry.path().extension() == ".trash") continue;
        if (contains(entry.path().filename(), part)) found.push_back(entry);
    }

    std::ranges::sort(found);
    return found;
}

// Returns the tables of the application's data, by level. Level 0 starts with its newest table.
inline std::vector<std::string> table_paths(rocksdb::DB &db, rocksdb::ColumnFamilyHandle *family = nullptr) {
    rocksdb::ColumnFamilyMetaData metadata;
    db.GetColumnFamilyMetaData(family ? family : db.DefaultColumnFamily(), &metadata);

    std::vector<std::string> paths;
    for (const auto &level : metadata.levels) {
        for (const auto &table : level.files) paths.push_back(table.db_path + table.name);
    }
    return paths;
}

// Rewrites all data as tables of about `table_bytes` in the last level.
inline rocksdb::Status compact_into(rocksdb::DB &db, uint64_t table_bytes,
                                    rocksdb::ColumnFamilyHandle *family = nullptr) {
    if (!family) family = db.DefaultColumnFamily();
    rocksdb::CompactionOptions options;
    options.output_file_size_limit = table_bytes;

    auto status = db.Flush({}, family);
    return status.ok() ? db.CompactFiles(options, family, table_paths(db, family), db.NumberLevels() - 1) : status;
}
