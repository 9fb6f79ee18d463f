// A RocksDB store that a test drives directly, as the library would.
#pragma once

#include "support.hpp"

#include <raftyard/rocksdb.hpp>

#include <random>

using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;
using FilePointer = std::unique_ptr<rocksdb::FSWritableFile>;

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

inline Pairs pairs_from(std::string_view start, const rocks::View &view) {
    Pairs pairs;
    view.scan({start, {}}, Direction::forward, [&](auto key, auto value) { return pairs.emplace(key, value).second; });
    return pairs;
}

inline Pairs pairs_of(const rocks::View &view) { return pairs_from("", view); }

// Returns the number of steps in which the source has sent nothing.
inline size_t read_chunks(Source &source, const std::function<void(std::string_view)> &receive) {
    for (size_t steps = 0;;) {
        Chunk chunk = source.next(1 << 16);
        auto *data = std::get_if<std::string>(&chunk);

        if (!data) ++steps;
        else if (data->empty()) return steps;
        else receive(*data);
    }
}

inline std::string stream_of(Source &source) {
    std::string stream;
    read_chunks(source, [&](auto chunk) { stream += chunk; });
    return stream;
}

// A store with `small_memtables` ingests the tables of a snapshot of this size.
inline constexpr size_t LARGE_SNAPSHOT_BYTES = 70'000;

inline rocksdb::Options small_memtables() {
    rocksdb::Options tuning;
    tuning.write_buffer_size = 4 << 20;
    return tuning;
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

    // Applies a command from the log of a cluster that may have had nodes of release 0.1.5.
    static void unchecked_command(WriteBatch &batch, Range range, std::function<void(rocks::Transaction &)> function) {
        command_ = std::move(function);
        batch.apply({range.start, "", range, 0, 0, {}, false});
    }

    static void command_when_full(WriteBatch &batch, Range range, std::function<void(rocks::Transaction &)> function) {
        command_ = std::move(function);
        batch.apply({range.start, "", range, 0, 0, {}, true, true});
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

    void clear(Range range) {
        auto batch = begin();
        batch->clear(range);
        commit(*batch);
    }

    // Returns the pairs, and the records with the prefix "#".
    Pairs content() {
        Pairs all;
        query({}, [&](auto &view) { all = pairs_of(view); });
        for (const auto &[key, value] : records()) all["#" + key] = value;
        return all;
    }

    // Returns the number of steps in which the source has sent nothing.
    size_t install(Source &source, Range range, Range replaced, const RecordChanges &changes = {}) {
        auto sink = restore(range);
        size_t steps = read_chunks(source, [&](auto chunk) { sink->write(chunk); });
        finish(std::move(sink), replaced, changes);
        return steps;
    }

    static void finish(std::unique_ptr<Sink> sink, Range replaced, const RecordChanges &changes = {}) {
        sink->finish({{}, nullptr, replaced, {raw_records(changes).data(), changes.size(), nullptr}, {}});
    }

private:
    static inline thread_local std::function<void(rocks::Transaction &)> command_;
    static inline thread_local std::function<void(const rocks::View &)> query_;
};
