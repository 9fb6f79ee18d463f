// Finds the keys that a corrupt table affects, reports them to the cluster, and purges the table once they are dead.
#pragma once

#include "pacer.hpp"
#include "purge.hpp"

#include <rocksdb/sst_file_reader.h>

#include <future>
#include <map>
#include <thread>

namespace raftyard::rocks::detail {

class KnownDamage {
public:
    KnownDamage(rocksdb::DB &db, CorruptTables &corrupt, const DeadRanges &dead, Purger &purger, const Pacer &pacer)
        : db_(db), corrupt_(corrupt), dead_(dead), purger_(purger), pacer_(pacer),
          thread_(&KnownDamage::run, this, stop_.get_future()) {}

    ~KnownDamage() {
        stop_.set_value();
        thread_.join();
    }

    // Describes a corrupt table that cannot be purged before a part of `bounds` is deleted. This reads no file.
    std::optional<std::string> within(const Bounds &bounds) const {
        std::lock_guard lock(mutex_);
        for (const auto &[table, damage] : damages_) {
            Bounds shared = damage.keys.intersection(bounds);
            if (!shared.is_empty() && !dead_.is_dead(table, shared)) return damage.error;
        }
        return std::nullopt;
    }

private:
    using Clock = std::chrono::steady_clock;

    static constexpr std::chrono::seconds CHECK_INTERVAL{1};
    // A table that stays is read again after this time, because its damage may have grown or disappeared.
    static constexpr std::chrono::seconds EXAMINATION_INTERVAL{30};

    struct Damage {
        // The table can be purged when these keys are dead in it.
        Bounds keys;
        std::string error;
    };

    struct Examination {
        Clock::time_point expiry;
        std::optional<Damage> damage;
        bool has_tried_purge = false;
    };

    void run(std::future<void> stopped) {
        std::map<uint64_t, Examination> examinations;

        while (stopped.wait_for(CHECK_INTERVAL) == std::future_status::timeout) {
            std::map<uint64_t, Examination> current;
            for (const Table &table : corrupt_.within(db_, Bounds(Range{}))) {
                uint64_t number = file_number(table.name);
                Examination &known = current[number] = std::move(examinations[number]);
                if (Clock::now() >= known.expiry) known = {Clock::now() + EXAMINATION_INTERVAL, examine(table), false};
            }
            examinations = std::move(current);

            publish(examinations);
            for (auto &[number, known] : examinations) purge_if_dead(number, known);
        }
    }

    // Reads the table from both ends. A rewrite can start to skip only at a readable pair, and must seek to another
    // readable pair, so the keys include one pair on each side.
    std::optional<Damage> examine(const Table &table) const {
        rocksdb::SstFileReader reader(db_.GetOptions());
        rocksdb::Status failure = reader.Open(table.db_path + table.name);
        std::optional<std::string> before, after;

        if (failure.ok()) {
            rocksdb::ReadOptions options;
            options.fill_cache = false;

            // The iterator of a single table does not lose errors.
            std::unique_ptr<rocksdb::Iterator> pair(reader.NewIterator(options));
            for (pair->SeekToFirst(); pair->Valid(); pair->Next()) before = pair->key().ToStringView();
            failure = pair->status();
            if (failure.ok()) return std::nullopt;

            pair.reset(reader.NewIterator(options));
            for (pair->SeekToLast(); pair->Valid() && pair->key().ToStringView() > before; pair->Prev()) {
                after = pair->key().ToStringView();
            }
            // A bad sector may be readable now and then.
            if (pair->status().ok()) after.reset();
        }
        if (!is_corrupt(failure)) return std::nullopt;

        // No rewrite can pass the first block, so such a table can only be dropped as a whole.
        Bounds keys = bounds_of(db_, table);
        if (before) keys.start = *before;
        if (after && (before || !may_be_dropped(db_, table))) keys.end = *after + '\0';

        return Damage{keys, "RocksDB: " + failure.ToString()};
    }

    void publish(const std::map<uint64_t, Examination> &examinations) {
        std::lock_guard lock(mutex_);
        damages_.clear();

        for (const auto &[number, known] : examinations) {
            if (known.damage) damages_.emplace(number, *known.damage);
        }
    }

    // A batch that clears a range purges it too. This handles snapshots, and tables that were found corrupt later.
    void purge_if_dead(uint64_t table, Examination &known) {
        if (!known.damage || known.has_tried_purge || !dead_.is_dead(table, known.damage->keys)) return;

        known.has_tried_purge = true;
        auto unlimited = pacer_.lift_limit();
        purger_.purge(db_, table);
    }

    rocksdb::DB &db_;
    CorruptTables &corrupt_;
    const DeadRanges &dead_;
    Purger &purger_;
    const Pacer &pacer_;

    mutable std::mutex mutex_;
    // By the number of the table.
    std::map<uint64_t, Damage> damages_;

    std::promise<void> stop_;
    std::thread thread_;
};

} // namespace raftyard::rocks::detail
