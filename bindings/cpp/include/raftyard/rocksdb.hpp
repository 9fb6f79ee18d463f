// A ready-made partition store on RocksDB. docs/library/cpp.md has a complete program.
#pragma once

#include "../raftyard.hpp"
#include "rocksdb/measure.hpp"
#include "rocksdb/receive.hpp"
#include "rocksdb/transaction.hpp"

#include <atomic>

namespace raftyard::rocks {

// Holds all partitions of a node. A subclass can override `on_event`, `is_short_query` and `decrypts_snapshots`.
class Store : public PartitionStore {
public:
    // Opens or creates the store in `directory`, which it owns and gives the mode 0700. The functions are called from
    // several threads at once, but the commands of one partition never overlap. `options` tunes RocksDB. Options that
    // can break the storage contract are rejected, and only the filesystem of `options.env` is used.
    Store(const std::string &directory, Apply apply, Query query, const rocksdb::Options &options = {},
          UnitLength unit = {})
        : directory_(checked_directory(directory)), apply_(raftyard::detail::required(std::move(apply), "apply")),
          query_(raftyard::detail::required(std::move(query), "query")), unit_(std::move(unit)),
          database_(directory_, options) {
        for (const auto &path : {incoming_, outgoing_}) {
            detail::check(database_->GetEnv()->CreateDirIfMissing(path));
            detail::make_private(path);
            detail::empty_directory(*database_->GetEnv(), path);
        }
    }

    // For properties, statistics and manual compactions. A direct write would make the replicas diverge.
    rocksdb::DB &db() const { return *database_.get(); }

    std::vector<std::pair<std::string, std::string>> records() override {
        detail::Bounds every_key("", std::string(detail::RECORD_KEY_BYTES_MAX + 1, '\xff'));
        detail::Cursor record(database_, database_.records(), every_key, detail::uncached());

        std::vector<std::pair<std::string, std::string>> all;
        while (record.advance()) {
            if (record.key() == detail::VERSION_KEY) continue;
            all.emplace_back(record.key().ToString(), record.value().ToString());
        }
        return all;
    }

    std::unique_ptr<WriteBatch> begin() override { return std::make_unique<detail::Batch>(database_, apply_); }
    bool accepts_concurrent_batches() const override { return true; }
    void sync() override { database_.sync(); }
    void set_shutting_down(bool value) noexcept override { database_.set_waits_for_space(!value); }

    std::string read(const Request &query) override {
        for (;;) {
            // The purge of a corrupt table can take pairs out of the query's snapshot.
            uint64_t purges = database_.purges();
            std::string response = read_snapshot(query);
            if (purges == database_.purges()) return response;
        }
    }

    bool scan_pairs(Range range, Direction direction, const PairVisitor &visit) override {
        // A single iterator keeps its tables, so it needs no snapshot and is safe from a purge.
        View(database_, range, nullptr).scan(range, direction, visit);
        return true;
    }

    size_t unit_length(std::string_view key) const override { return unit_ ? unit_(key) : 0; }

    // With an encrypted `Env`, return true if the nodes cannot read each other's files. BACKUPS ARE THEN PLAINTEXT.
    virtual bool decrypts_snapshots() const { return false; }

    bool has_cheap_snapshots() const override { return true; }
    std::unique_ptr<Source> snapshot(Range range) override {
        std::string directory = outgoing_ + "/" + std::to_string(snapshots_++);
        bool is_plaintext = !database_.may_encrypt() || decrypts_snapshots();
        return std::make_unique<detail::TableSource>(database_, memory_files_, range, directory, is_plaintext);
    }
    std::unique_ptr<Sink> restore(Range range) override {
        return std::make_unique<detail::TableSink>(database_, range, incoming_ + "/" + std::to_string(snapshots_++));
    }
    std::unique_ptr<Source> checksum(Range range) override {
        return std::make_unique<detail::PairSource>(database_, range);
    }

    Size measure(Range range) override { return detail::measure(database_, range); }
    bool has_data(Range range) override { return detail::Cursor(database_, range, detail::uncached()).advance(); }

    std::optional<std::string> known_damage(Range range) const override {
        return database_.known_damage(detail::Bounds(range));
    }

    std::optional<Space> space() override {
        // An `Env` need not keep its files on this host, and cannot report a capacity.
        if (!std::filesystem::exists(directory_)) return std::nullopt;

        auto disk = std::filesystem::space(directory_);
        // The blocks that are reserved for root count as neither used nor free, as in the percentage of `df`.
        uint64_t capacity = disk.capacity - disk.free + disk.available;
        // A deletion frees nothing until the backlog has been written, so the backlog needs space in any case.
        uint64_t backlog = detail::backlog_bytes(*database_.get(), database_.data());
        return Space{capacity, disk.available - std::min<uint64_t>(disk.available, backlog)};
    }

private:
    std::string read_snapshot(const Request &query) const {
        rocksdb::ManagedSnapshot moment(database_.get());
        View view(database_, query.range, moment.snapshot());

        try {
            return view.run([&] { return query_(query, view); });
        } catch (const detail::OutsidePartition &error) {
            throw StoreError(StoreErrorKind::bad_query, error.what());
        }
    }

    static std::string checked_directory(const std::string &directory) {
        if (directory.empty()) throw Error(RAFTYARD_INVALID_ARGUMENT, "the store's path is empty; name a directory");
        return std::filesystem::absolute(raftyard::detail::text(directory));
    }

    const std::string directory_;
    const std::string incoming_ = directory_ + "/incoming-snapshots";
    const std::string outgoing_ = directory_ + "/outgoing-snapshots";
    const Apply apply_;
    const Query query_;
    const UnitLength unit_;
    detail::Database database_;
    std::atomic<size_t> memory_files_{0};
    std::atomic<uint64_t> snapshots_{0};
};

} // namespace raftyard::rocks
