// Damages a file of one node in a cluster of three, and then reads, writes, backs up and moves the data. A request may
// fail for a while, but no result may ever be wrong. bindings/cpp/damage.sh runs many rounds.
#include "damage.hpp"

#if __has_include(<rocksdb/advanced_cache.h>)
#include <rocksdb/advanced_cache.h>
#endif

#include <iostream>

namespace damage_campaign {

// A command writes one row, which has 30 pairs of 4 KiB and a counter. The counter shows a lost or repeated command.
constexpr uint64_t ROWS = 32;
constexpr uint64_t ROWS_PER_PARTITION = 8;
constexpr uint64_t PAIRS_PER_ROW = 30;
constexpr size_t VALUE_BYTES = 4096;
constexpr uint64_t ADDED_NODE = 4;

std::string row_key(uint64_t row) { return std::to_string(100 + row); }

// Returns the pairs of a row after `count` commands. An empty value stands for a deleted pair.
Pairs row_pairs(const std::string &row, uint64_t count) {
    static const std::string noise = incompressible(PAIRS_PER_ROW * VALUE_BYTES);

    Pairs pairs{{row, std::to_string(count)}};
    for (uint64_t number = 0; number < PAIRS_PER_ROW; ++number) {
        std::string value = row + std::to_string(count) + noise.substr(number * VALUE_BYTES, VALUE_BYTES);
        pairs[row + "/" + std::to_string(number)] = (number + count) % 10 == 0 ? "" : value;
    }
    return pairs;
}

struct Summary {
    bool add(std::string_view key, std::string_view value) {
        for (auto field : {key, value}) hash = hash * 31 + std::hash<std::string_view>()(field);
        ++pairs;
        return true;
    }
    std::string text() const { return std::to_string(pairs) + " pairs with the hash " + std::to_string(hash); }

    size_t pairs = 0;
    size_t hash = 0;
};

// Summarises the pairs from the request's key up to the key in its data. Without data, it gets one value.
std::string serve(const Request &request, const rocks::View &view) {
    if (request.data.empty()) return view.get(request.key).value_or("0");

    Summary summary;
    Range keys{request.key, request.data};
    view.scan(keys, Direction::forward, [&](auto key, auto value) { return summary.add(key, value); });
    return summary.text();
}

// Responds like a query, and then writes the row.
std::string write_row(const Request &command, rocks::Transaction &transaction) {
    std::string response = serve(command, transaction);

    uint64_t count = std::stoull(transaction.get(command.key).value_or("0")) + 1;
    for (const auto &[key, value] : row_pairs(std::string(command.key), count)) {
        value.empty() ? transaction.erase(key) : transaction.put(key, value);
    }
    return response;
}

struct Host {
    // The store has RocksDB's default options.
    Host(const LocalNodes &local, uint64_t id)
        : store(std::make_shared<rocks::Store>(local.directory(id) + "/data", write_row, serve)) {}

    void start(const LocalNodes &local, uint64_t id, uint64_t initial_nodes) {
        Options options(id, local.directory(id) + "/log");
        options.set("listen", local.address(id)).set("pin", "false").set("segment_bytes", "1MiB");
        // These settings shorten the waits, keep the small partitions apart, and make a new replica need a snapshot.
        options.set("policy_interval", "200ms").set("fill_percent_max", "100");
        options.set("merge_bytes", "0").set("retain_entries", "4");

        if (id <= initial_nodes) options.set("initial_nodes", local.list(initial_nodes));
        else options.set("join", local.address(1) + "," + local.address(2));
        for (uint64_t row = ROWS_PER_PARTITION; initial_nodes > 1 && row < ROWS; row += ROWS_PER_PARTITION) {
            options.add_split(row_key(row));
        }

        node.emplace(options, store);
    }

    // Reads the store directly.
    std::string content() const { return store->read({row_key(0), row_key(ROWS), {}}); }

    std::shared_ptr<rocks::Store> store;
    std::optional<Cluster> node;
};

class Round {
public:
    explicit Round(uint64_t seed) : random_(seed) {}

    void run() try {
        fill();
        below(5) < 3 ? damage_running_node() : damage_stopped_node();

        // Any of these steps can be the first to meet the damage.
        std::vector steps{&Round::read_all, &Round::write_some, &Round::back_up, &Round::move_replicas};
        for (size_t count = steps.size(); count > 0; --count) {
            std::swap(steps[below(count)], steps[count - 1]);
            (this->*steps[count - 1])();
        }

        read_all();
        check_stores();
        progress(std::to_string(errors_) + " failed requests");
    } catch (const std::exception &error) {
        std::string status;
        Error problem = error_of([&] { status = client().command("status").data(); });
        ADD_FAILURE() << error.what() << '\n' << (status.empty() ? problem.what() : status);
    }

private:
    uint64_t below(uint64_t limit) { return random_() % limit; }
    const Cluster &client() const { return hosts_.at(victim_ % 3 + 1).node.value(); }
    Host &open(uint64_t id) { return hosts_.try_emplace(id, local_, id).first->second; }
    static void progress(const std::string &text) { std::cout << ' ' << text << ';' << std::flush; }

    std::string expected(uint64_t first = 0, uint64_t end = ROWS) const {
        Summary summary;
        for (uint64_t row = first; row < end; ++row) {
            for (const auto &[key, value] : row_pairs(row_key(row), counts_[row])) {
                if (!value.empty()) summary.add(key, value);
            }
        }
        return summary.text();
    }

    // Returns the first response that is not an error.
    std::string response_to(const std::function<Result()> &request,
                            std::source_location caller = std::source_location::current()) {
        std::string response;
        auto attempt = [&] {
            ++errors_;
            response = request().data();
            --errors_;
            return true;
        };

        eventually(attempt, caller);
        return response;
    }

    std::string write(uint64_t row, const std::string &query = "") {
        std::string id = row_key(row) + "-" + std::to_string(++counts_[row]);
        return response_to([&] { return client().propose_with_id(id, row_key(row), query); });
    }

    // Leaves versions of the rows in the last level, in level 0 and in the log, and sometimes in an ingested table.
    void fill() {
        for (uint64_t id : {1U, 2U, 3U}) open(id).start(local_, id, 3);
        for (uint64_t row = 0; row < ROWS; ++row) write(row);

        // The replicas of a leader serve the requests.
        uint64_t partition = below(ROWS / ROWS_PER_PARTITION);
        eventually([&] {
            Result status = client().status();
            if (!status->cluster->is_settled || partition >= status->cluster->partition_count) return false;
            victim_ = status->cluster->partitions[partition]->leader;
            return victim_ != 0;
        });

        rocksdb::DB &db = hosts_.at(victim_).store->db();
        eventually([&] { return hosts_.at(victim_).content() == expected(); });
        eventually([&] { return compact_into(db, 400'000).ok(); });
        if (below(4) == 0) {
            response_to([&] { return client().replace_replica(row_key(partition * ROWS_PER_PARTITION), victim_); });
        }

        for (int layer = 0; layer < 3; ++layer) {
            EXPECT_TRUE(db.Flush({}).ok());
            for (int count = 0; count < 3; ++count) write(below(ROWS));
        }
        eventually([&] { return client().status()->cluster->is_settled; });
    }

    void damage_running_node() {
        progress("running");
        rocksdb::DB &db = hosts_.at(victim_).store->db();
        EXPECT_TRUE(db.DisableFileDeletions().ok());
        fs::path file = damage_file({".sst", ".sst", ".sst", ".sst", ".sst", ".sst", ".log", "MANIFEST"});
        EXPECT_TRUE(db.EnableFileDeletions().ok());

        // The cache would hide the damage.
        db.GetOptions().table_factory->GetOptions<rocksdb::BlockBasedTableOptions>()->block_cache->EraseUnRefEntries();

        // RocksDB keeps its tables open, and reads the other files only when it starts.
        if (file.extension() != ".sst" || !fs::exists(file)) restart_victim([] {});
    }

    void damage_stopped_node() {
        restart_victim([&] {
            damage_file({".sst", ".sst", ".sst", ".log", ".log", "MANIFEST", "MANIFEST", "CURRENT", ""});
        });
    }

    void restart_victim(const std::function<void()> &while_stopped) {
        progress("stopped");
        Host &host = hosts_.at(victim_);
        host.node.reset();
        host.store->sync();
        auto before = std::pair(host.content(), host.store->records());
        hosts_.erase(victim_);

        while_stopped();

        try {
            Host &reopened = open(victim_);
            EXPECT_TRUE(reopened.store->records() == before.second);
            error_of([&] { EXPECT_EQ(reopened.content(), before.first); });
        } catch (const Error &) {
            // This is the remedy that the error recommends.
            progress("rejected and emptied");
            hosts_.erase(victim_);
            fs::remove_all(local_.directory(victim_) + "/data");
        }
        open(victim_).start(local_, victim_, 3);
    }

    // Chooses a file whose name contains one of `kinds`. The empty kind includes the store's own files.
    fs::path damage_file(const std::vector<std::string> &kinds) {
        const std::string &kind = kinds[below(kinds.size())];
        auto files = files_named(local_.directory(victim_) + (kind.empty() ? "/data" : "/data/db"), kind);
        fs::path file = files.at(below(files.size()));
        std::string name = file.filename();

        // The first block and the metadata at the end are small, but have their own code in RocksDB.
        uint64_t size = fs::file_size(file);
        uint64_t limit = std::max<uint64_t>(size, 1);
        uint64_t near = below(std::min<uint64_t>(limit, 2000));
        const uint64_t offsets[] = {near, limit - 1 - near, below(limit), below(limit)};
        uint64_t offset = offsets[below(4)];
        uint64_t bit = below(8);

        uint64_t action = below(6);
        if (action == 0 || size == 0) {
            progress("delete " + name);
            fs::remove(file);
        } else if (action <= 2) {
            progress("truncate " + name + " at " + std::to_string(offset));
            fs::resize_file(file, offset);
        } else {
            progress("flip " + name + " at " + std::to_string(offset));
            flip_bit(file, offset, bit);
        }
        return file;
    }

    void read_all() {
        progress("read");
        for (uint64_t first = 0; first < ROWS; first += ROWS_PER_PARTITION) {
            uint64_t row = first + below(ROWS_PER_PARTITION);
            EXPECT_EQ(response_to([&] { return client().read(row_key(row), ""); }), std::to_string(counts_[row]));

            uint64_t end = first + ROWS_PER_PARTITION;
            EXPECT_EQ(response_to([&] { return client().read(row_key(first), row_key(end)); }), expected(first, end));
        }
    }

    // Each command scans its partition.
    void write_some() {
        progress("write");
        for (uint64_t first = 0; first < ROWS; first += ROWS_PER_PARTITION) {
            uint64_t end = first + ROWS_PER_PARTITION;
            std::string before = expected(first, end);
            EXPECT_EQ(write(first, row_key(end)), before);
        }
    }

    void back_up() {
        progress("backup");
        LocalNodes elsewhere(fs::temp_directory_path());
        std::string path = elsewhere.directory(2);
        response_to([&] { return client().backup(path); });

        Host restored(elsewhere, 1);
        restored.start(elsewhere, 1, 1);
        eventually([&] { return restored.node->restore(path).ok(); });
        EXPECT_EQ(restored.content(), expected());
    }

    // Replaces the damaged node, or a sound node. The second case must not leave the damaged copy in charge.
    void move_replicas() {
        uint64_t leaving = below(3) == 0 ? victim_ : (victim_ + 1) % 3 + 1;
        progress(leaving == victim_ ? "move from the damaged node" : "move from a sound node");

        open(ADDED_NODE).start(local_, ADDED_NODE, 3);
        response_to([&] { return client().add_node(ADDED_NODE, local_.address(ADDED_NODE)); });
        response_to([&] { return client().set_node_state(leaving, RAFTYARD_NODE_LEAVING); });
        eventually([&] { return client().status()->cluster->node_count == 3; });
        hosts_.erase(leaving);
    }

    // Every store must catch up. Only the damaged store may report corruption instead.
    void check_stores() {
        std::string all = expected();
        for (const auto &entry : hosts_) {
            eventually([&] {
                try {
                    return entry.second.content() == all;
                } catch (const StoreError &error) {
                    if (entry.first != victim_ || error.kind != StoreErrorKind::corrupt) throw;
                    progress("still reports corruption");
                    return true;
                }
            });
        }
    }

    std::mt19937_64 random_;
    LocalNodes local_{fs::temp_directory_path()};
    std::map<uint64_t, Host> hosts_;
    uint64_t victim_ = 0;
    uint64_t counts_[ROWS] = {};
    size_t errors_ = 0;
};

uint64_t setting(const char *name, uint64_t fallback) {
    const char *text = std::getenv(name);
    return text ? parse_number(text, name) : fallback;
}

TEST(DamageCampaign, NoResultIsWrongWithoutAnError) {
    log_to_stderr(setting("DAMAGE_VERBOSE", 0) ? RAFTYARD_LOG_INFO : RAFTYARD_LOG_OFF);
    uint64_t rounds = setting("DAMAGE_ROUNDS", 3);
    uint64_t first_seed = setting("DAMAGE_SEED", 12);

    for (uint64_t round = 0; round < rounds && !HasFailure(); ++round) {
        std::cout << "seed " << first_seed + round << ':' << std::flush;
        auto start = std::chrono::steady_clock::now();

        Round(first_seed + round).run();
        std::cout << ' ' << (std::chrono::steady_clock::now() - start) / 1ms << " ms" << std::endl;
    }
}

} // namespace damage_campaign
