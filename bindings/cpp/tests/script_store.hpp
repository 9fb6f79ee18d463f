// A RocksDB store that a test drives directly, as the library would.
#pragma once

#include "support.hpp"

#include <raftyard/rocksdb.hpp>

#include <random>

using Pairs = std::map<std::string, std::string>;
// An empty value deletes the record.
using RecordChanges = std::vector<std::pair<std::string, std::string>>;

inline std::vector<raftyard_record> raw_records(const RecordChanges &changes) {
    std::vector<raftyard_record> raw;
    for (const auto &[key, value] : changes) raw.push_back({bytes(key), bytes(value), value.empty()});
    return raw;
}

inline std::string incompressible(size_t size) {
    std::minstd_rand random;
    std::string data(size, 0);
    for (char &byte : data) byte = static_cast<char>(random());
    return data;
}

inline Pairs pairs_of(const rocks::View &view) {
    Pairs pairs;
    view.scan("", [&](auto key, auto value) { return pairs.emplace(key, value).second; });
    return pairs;
}

// Its commands and queries are functions of the test.
class ScriptStore : public rocks::Store {
public:
    explicit ScriptStore(const std::string &directory, const rocksdb::Options &options = {})
        : Store(directory, [](auto &, auto &transaction) { return command_(transaction), ""; },
                [](auto &, auto &view) { return query_(view), ""; }, options) {}

    static void command(WriteBatch &batch, Range range, std::function<void(rocks::Transaction &)> function) {
        command_ = std::move(function);
        batch.apply({range.start, "", range});
    }

    void query(Range range, std::function<void(const rocks::View &)> function) {
        query_ = std::move(function);
        read({range.start, "", range});
    }

    static void commit(WriteBatch &batch, const RecordChanges &changes = {}) {
        batch.commit({raw_records(changes).data(), changes.size(), nullptr});
    }

    void put(const Pairs &pairs, const RecordChanges &changes = {}) {
        auto batch = begin();
        command(*batch, {}, [&](auto &transaction) {
            for (const auto &[key, value] : pairs) transaction.put(key, value);
        });
        commit(*batch, changes);
    }

    // Returns the pairs, and the records with the prefix "#".
    Pairs content() {
        Pairs all;
        query({}, [&](auto &view) { all = pairs_of(view); });
        for (const auto &[key, value] : records()) all["#" + key] = value;
        return all;
    }

    // Returns the number of steps that the source has taken.
    size_t install(Source &source, Range range, Range replaced, const RecordChanges &changes = {}) {
        fs::path directory = fs::path(db().GetName()).replace_filename("received");
        fs::remove_all(directory);
        fs::create_directory(directory);
        size_t steps = 0;
        for (Chunk chunk; !std::holds_alternative<std::string>(chunk = source.next(1 << 16)); ++steps) {
            if (auto *files = std::get_if<Files>(&chunk)) {
                fs::copy(files->directory, directory);
                fs::remove_all(files->directory);
            }
        }
        auto raw = raw_records(changes);
        restore(range)->finish({{}, nullptr, replaced, {raw.data(), raw.size(), nullptr}, directory.native()});
        return steps;
    }

private:
    static inline thread_local std::function<void(rocks::Transaction &)> command_;
    static inline thread_local std::function<void(const rocks::View &)> query_;
};
