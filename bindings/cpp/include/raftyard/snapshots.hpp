// The sources and the sinks of snapshots, which are the same for all kinds of storage.
#pragma once

#include "values.hpp"

#include <variant>
#include <vector>

namespace raftyard {

// A directory whose files are the next part of a snapshot. The names must be unique within the snapshot. THE LIBRARY
// DELETES THE DIRECTORY after it has sent the files.
struct Files {
    std::string directory;
};

// The source has done one step of its work, and has nothing to send yet.
struct Pending {};

// An empty string, which is also `Chunk{}`, ends the snapshot. A snapshot consists either of bytes or of files.
using Chunk = std::variant<std::string, Files, Pending>;

// Produces a snapshot. Later commands, and later calls of `Sink::finish`, must not affect the chunks.
class Source {
public:
    virtual ~Source() = default;
    // A chunk of bytes should have about `bytes_max` bytes.
    virtual Chunk next(size_t bytes_max) = 0;
    // Up to 32 KiB for `Store::restore`.
    virtual std::string header() { return {}; }
    // Receives the `reply` of a store's sink on another node, before the first chunk is read.
    virtual void on_accepted(std::string_view /*reply*/) {}
};

// A change to one of the records in which Raftyard describes the partitions. Without a value, delete the record.
struct Record {
    Record(const raftyard_record &raw, raftyard_output *)
        : key(view(raw.key)), value(raw.is_deleted ? std::nullopt : std::optional(view(raw.value))) {}

    std::string_view key;
    std::optional<std::string_view> value;
};
using Records = Items<Record, raftyard_record>;

// The values that a sink stores together with the data of a snapshot.
struct Install {
    // For a group, the position to store, and the members at that position.
    Position position;
    const Membership *membership;
    // For a partition, the keys to delete first, and the records to write.
    Range replaced;
    Records records;
    // For a `FileSink`, the directory with the fsynced files. The library deletes it after `finish`.
    std::string_view directory;
};

// Receives a snapshot. It must not change the live data before `finish`, and may be destroyed without that call.
class Sink {
public:
    virtual ~Sink() = default;
    // The chunk boundaries may differ from those of the source.
    virtual void write(std::string_view chunk) = 0;
    // Replaces the live data in one atomic step. Only the sink of an engine must also fsync it.
    virtual void finish(const Install &install) = 0;
    // Up to 32 KiB for `Source::on_accepted`.
    virtual std::string reply() { return {}; }
    // The wrapper calls this once, to tell the library how the snapshot arrives.
    virtual void accept(raftyard_output *output) { detail::write(output, reply()); }
};

// A directory on the filesystem of your database, in which files arrive. Opening it deletes unfinished transfers.
class Staging {
public:
    explicit Staging(const std::string &directory)
        : staging_(detail::create<raftyard_staging>(raftyard_staging_new, detail::text(directory))) {}
    const raftyard_staging *handle() const { return staging_.get(); }

private:
    detail::Handle<raftyard_staging, raftyard_staging_free> staging_;
};

// Receives a snapshot that consists of `Files`. Implement only `finish`.
class FileSink : public Sink {
public:
    // `reusable` lists local files that never change. A sending store skips the files that have the same content.
    explicit FileSink(const Staging &staging, std::vector<std::string> reusable = {})
        : staging_(staging), reusable_(std::move(reusable)) {}

private:
    void write(std::string_view) final { throw std::logic_error("a FileSink receives files instead of chunks"); }
    void accept(raftyard_output *output) final {
        std::vector<const char *> paths;
        for (const auto &path : reusable_) paths.push_back(detail::text(path));
        raftyard_output_receive_files(output, staging_.handle(), paths.data(), paths.size());
    }

    const Staging &staging_;
    std::vector<std::string> reusable_;
};

// Returns a source for a small snapshot or checksum that is already in memory.
inline std::unique_ptr<Source> string_source(std::string data) {
    struct StringSource : Source {
        explicit StringSource(std::string all) : content(std::move(all)) {}
        Chunk next(size_t bytes_max) override {
            std::string chunk = content.substr(offset, bytes_max);
            offset += chunk.size();
            return chunk;
        }
        std::string content;
        size_t offset = 0;
    };
    return std::make_unique<StringSource>(std::move(data));
}

// Returns a sink that collects a small snapshot in memory, and then calls `finish(std::string, const Install &)`.
template <class Finish> std::unique_ptr<Sink> string_sink(Finish finish) {
    struct StringSink : Sink {
        explicit StringSink(Finish function) : on_finish(std::move(function)) {}
        void write(std::string_view chunk) override { content += chunk; }
        void finish(const Install &install) override { on_finish(std::move(content), install); }
        Finish on_finish;
        std::string content;
    };
    return std::make_unique<StringSink>(std::move(finish));
}

namespace detail {

// Passes the ownership of a source to the library. Returns false if there is no source.
inline bool hand_over(std::unique_ptr<Source> source, raftyard_source *raw, raftyard_output *header) {
    if (!source) return false;
    write(header, source->header());
    raw->state = source.release();
    raw->free = destroy<Source>;
    raw->next = [](void *state, size_t bytes_max, raftyard_output *output) {
        return guard(output, [&] {
            Chunk chunk = as<Source>(state).next(bytes_max);
            if (auto *data = std::get_if<std::string>(&chunk)) write(output, *data);
            if (auto *files = std::get_if<Files>(&chunk)) raftyard_output_send_files(output, text(files->directory));
            return !std::holds_alternative<Pending>(chunk);
        });
    };
    raw->on_accepted = [](void *state, raftyard_bytes reply) {
        notify("on_accepted", [&] { as<Source>(state).on_accepted(view(reply)); });
    };
    return true;
}

inline bool hand_over(std::unique_ptr<Sink> sink, raftyard_sink *raw, raftyard_output *reply) {
    if (!sink) return false;
    sink->accept(reply);
    raw->state = sink.release();
    raw->free = destroy<Sink>;
    raw->write = [](void *state, raftyard_bytes chunk, raftyard_output *output) {
        return guard(output, [&] { as<Sink>(state).write(view(chunk)); });
    };
    raw->finish = [](void *state, const raftyard_install *from, raftyard_output *output) {
        Records records(from->records, from->record_count, output);
        Install install{from->position, from->membership, view(from->replaced), records, from->directory};
        return guard(output, [&] { as<Sink>(state).finish(install); });
    };
    return true;
}

} // namespace detail
} // namespace raftyard
