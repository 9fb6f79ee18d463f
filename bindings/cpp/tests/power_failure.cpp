// Interrupts the RocksDB store at its fsyncs, with simulated power failures and with queries.
#include "script_store.hpp"

#include <raftyard/conformance.hpp>

#include <future>
#include <set>

namespace {

// Tracks how much of each file has been fsynced. Changes of directories count as durable at once.
struct Disk : rocksdb::FileSystemWrapper {
    struct File : rocksdb::FSWritableFileOwnerWrapper {
        File(FilePointer file, Disk &owner, std::string name)
            : FSWritableFileOwnerWrapper(std::move(file)), disk(owner), path(std::move(name)) {}
        IOStatus Fsync(const IOOptions &options, IODebugContext *debug) override { return Sync(options, debug); }
        IOStatus Sync(const IOOptions &, IODebugContext *) override {
            std::lock_guard lock(disk.mutex);
            disk.synced[path] = fs::file_size(path);
            if (disk.on_sync) disk.on_sync(path);
            return disk.is_failing ? IOStatus::IOError("a planted failure") : IOStatus();
        }
        Disk &disk;
        std::string path;
    };

    Disk() : FileSystemWrapper(FileSystem::Default()) {}
    const char *Name() const override { return "Disk"; }

    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             IODebugContext *debug) override {
        return ReopenWritableFile(path, options, file, debug);
    }
    IOStatus ReopenWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                                IODebugContext *debug) override {
        std::lock_guard lock(mutex);
        IOStatus status = target()->ReopenWritableFile(path, options, file, debug);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file), *this, path);
        synced.emplace(path, 0);
        return status;
    }
    IOStatus DeleteFile(const std::string &path, const IOOptions &options, IODebugContext *debug) override {
        std::lock_guard lock(mutex);
        return target()->DeleteFile(path, options, debug);
    }
    IOStatus RenameFile(const std::string &from, const std::string &to, const IOOptions &options,
                        IODebugContext *debug) override {
        std::lock_guard lock(mutex);
        return target()->RenameFile(from, to, options, debug);
    }
    IOStatus LinkFile(const std::string &from, const std::string &to, const IOOptions &options,
                      IODebugContext *debug) override {
        std::lock_guard lock(mutex);
        synced[to] = synced.at(from);
        has_linked = true;
        return target()->LinkFile(from, to, options, debug);
    }

    // Copies the store in `directory` as a power failure would leave it. Only the file `intact` keeps unsynced bytes.
    void copy_synced(const std::string &directory, const fs::path &image, const std::string &intact = "") {
        std::lock_guard lock(mutex);
        fs::create_directories(image / "db");
        fs::copy(directory + "/synced", image / "synced");
        for (fs::path file : fs::directory_iterator(directory + "/db")) {
            fs::path copy = image / "db" / file.filename();
            fs::copy_file(file, copy);
            if (file != intact && synced.contains(file)) fs::resize_file(copy, synced[file]);
        }
    }

    void watch(std::function<void(const std::string &)> function) {
        std::lock_guard lock(mutex);
        on_sync = std::move(function);
        has_linked = false;
    }

    std::recursive_mutex mutex;
    std::map<std::string, uintmax_t> synced;
    std::function<void(const std::string &)> on_sync;
    // Whether an ingestion has linked a table since the last call of `watch`.
    bool has_linked = false;
    // An fsync then reports an error, although the bytes have reached the disk.
    bool is_failing = false;
};

struct Interruption : Fixture {
    Interruption() { sender.put({{"a", "new"}, {"c", large}}); }

    rocksdb::Options on_disk() const {
        rocksdb::Options tuning = small_memtables();
        tuning.env = env.get();
        return tuning;
    }

    // Returns the store's content after a power failure.
    Pairs recover(const std::string &intact = "") {
        std::lock_guard lock(disk->mutex);
        fs::path image = local.directory(3);
        fs::remove_all(image);
        disk->copy_synced(local.directory(1), image, intact);
        return ScriptStore(image).content();
    }

    void install() { store.install(*sender.snapshot({"a", "d"}), {"a", "d"}, {"a", "m"}, {{"r", "new"}}); }

    const std::string large = std::string(LARGE_SNAPSHOT_BYTES, 'n');
    std::shared_ptr<Disk> disk = std::make_shared<Disk>();
    std::unique_ptr<rocksdb::Env> env = rocksdb::NewCompositeEnv(disk);
    ScriptStore store{local.directory(1), on_disk()}, sender{local.directory(2)};
};

TEST_F(Interruption, ABatchSurvivesAPowerFailureOnceItIsSynced) {
    store.put({{"a", "1"}}, {{"r", "1"}});
    EXPECT_EQ(recover(), Pairs{});
    store.sync();
    EXPECT_EQ(recover(), store.content());
}

TEST_F(Interruption, APowerFailureDuringAnInstallationLeavesTheOldOrTheNewContent) {
    store.put({{"a", "old"}, {"b", "old"}, {"f", "old"}, {"x", "old"}}, {{"r", "old"}});
    store.sync();
    std::set<Pairs> seen, expected{store.content(), {{"#r", "new"}, {"a", "new"}, {"c", large}, {"x", "old"}}};
    disk->watch([&](const std::string &path) {
        seen.insert(recover());
        if (!contains(path, "MANIFEST")) return;
        // The last change of the manifest is torn.
        --disk->synced[path];
        seen.insert(recover());
        ++disk->synced[path];
    });
    install();
    disk->watch(nullptr);
    EXPECT_EQ(seen, expected);

    store.put({{"b", "later"}}, {{"r", "later"}});
    store.sync();
    EXPECT_EQ(recover(), store.content());
}

TEST_F(Interruption, TheStoreOpensAfterTheLastFsyncOfAnInstallationHasFailed) {
    disk->watch([&](const std::string &path) { disk->is_failing = disk->has_linked && contains(path, "MANIFEST"); });
    EXPECT_PRED2(contains, error_of([&] { install(); }).what(), "a planted failure");
    disk->watch(nullptr);
    // A batch that builds on the old content must not be replayed over the new content.
    EXPECT_THROW(store.put({{"a", "later"}}), Error);
    EXPECT_EQ(recover(), (Pairs{{"#r", "new"}, {"a", "new"}, {"c", large}}));
}

TEST_F(Interruption, AnInstallationDoesNotOvertakeAnEarlierBatch) {
    store.put({{"x", "earlier"}}, {{"x", "earlier"}});
    install();
    EXPECT_EQ(recover(), store.content());
}

TEST_F(Interruption, ANewLogFileDoesNotOvertakeThePreviousFile) {
    store.sync();
    store.put({{"a", "earlier"}});
    rocksdb::FlushOptions only_switch;
    only_switch.wait = false;
    only_switch.allow_write_stall = true;
    ASSERT_TRUE(store.db().PauseBackgroundWork().ok() && store.db().Flush(only_switch).ok());
    store.put({{"b", "later"}});
    std::unique_ptr<rocksdb::LogFile> newest;
    ASSERT_TRUE(store.db().GetCurrentWalFile(&newest).ok());
    EXPECT_EQ(recover(store.db().GetName() + newest->PathName()), store.content());
}

TEST_F(Interruption, AQueryThatStartsDuringAnInstallationKeepsItsView) {
    // In the first round, the new tables overlap no data.
    for (int round = 0; round < 2; ++round) {
        std::promise<void> installed;
        std::vector<std::thread> readers;
        disk->watch([&, done = installed.get_future().share()](const std::string &path) {
            // The snapshot of an earlier query would protect the later queries.
            if (!disk->has_linked || !contains(path, "MANIFEST")) return;
            auto started = std::make_shared<std::promise<void>>();
            auto has_started = started->get_future();
            readers.emplace_back([this, started, done] {
                store.query({}, [&](auto &view) {
                    Pairs first = pairs_of(view);
                    started->set_value();
                    done.wait();
                    EXPECT_EQ(pairs_of(view), first);
                });
            });
            has_started.wait();
        });
        install();
        disk->watch(nullptr);
        installed.set_value();
        EXPECT_FALSE(readers.empty());
        for (auto &reader : readers) reader.join();
        store.put({{"a", "old"}, {"b", "old"}, {"f", "old"}});
    }
}

std::string describe_value(const Request &request, const rocks::View &view) {
    return view.get(request.key).value_or("none").substr(0, 100);
}

// The last byte of the command selects the write. Large values cause ingestions and range deletions.
std::string write_variously(const Request &command, rocks::Transaction &transaction) {
    std::string previous = describe_value(command, transaction);
    std::string value = std::string(command.data) + previous;
    char kind = command.data.empty() ? '0' : command.data.back();

    if (kind == '0') transaction.erase(command.key);
    else if (kind == '1') transaction.erase_range({command.key, std::string(command.key) + '\0'});
    else if (kind == '2') transaction.put(command.key, value + std::string(LARGE_SNAPSHOT_BYTES, ' '));
    else transaction.put(command.key, value);
    return previous;
}

TEST_F(Interruption, TheStorePassesTheConformanceKit) {
    // After each power failure, the store continues in a copy.
    std::map<std::string, int> failures;
    auto home = [&](const std::string &directory) { return directory + "/" + std::to_string(failures[directory]); };

    conformance::Fixture fixture;
    fixture.open = [&](const std::string &directory) {
        return std::make_shared<rocks::Store>(home(directory), write_variously, describe_value, on_disk());
    };
    fixture.lose_power = [&](const std::string &directory) {
        std::string previous = home(directory);
        ++failures[directory];
        disk->copy_synced(previous, home(directory));
    };

    // With --gtest_repeat, each run has the next seed.
    static uint64_t seed = 0;
    std::string report = fixture.check(++seed);
    EXPECT_FALSE(contains(report, "skipped")) << report;
}

} // namespace
