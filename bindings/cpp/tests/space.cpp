// The disk space of the RocksDB store.
#include "damage.hpp"

#include <future>

namespace {

using DiskSpace = Fixture;

TEST_F(DiskSpace, AnIdleStoreFreesTheTablesAndTheLogsOfDeletedPairs) {
    const std::function<void(rocks::Transaction &)> deletions[] = {
        [](auto &transaction) { transaction.erase_range({"110", {}}); },
        [](auto &transaction) {
            for (int number = 110; number < 300; ++number) transaction.erase(std::to_string(number));
        },
    };

    std::string value = incompressible(20'000);
    std::map<uint64_t, ScriptStore> stores;
    for (uint64_t id = 0; id < 4; ++id) {
        ScriptStore &store = stores.try_emplace(id, local.directory(id)).first->second;
        for (int number = 100; number < 300; ++number) store.put({{std::to_string(number), value}}, {{"r", "1"}});
        // The other stores have their pairs only in the memtable and the log.
        ASSERT_TRUE(id < 2 || compact_into(store.db(), 1 << 20).ok());

        auto batch = store.begin();
        store.command(*batch, {}, deletions[id % 2]);
        store.commit(*batch);
    }

    for (uint64_t id = 0; id < 4; ++id) {
        eventually([&] { return directory_bytes(local.directory(id)) < 800'000; });
        EXPECT_EQ(stores.at(id).content().size(), 11U);
    }
}

TEST_F(DiskSpace, AnIdleStoreFreesADeletedRangeThatRocksDbUnderestimates) {
    ScriptStore store(local.directory(1));
    for (int number = 1000; number < 3000; ++number) store.put({{std::to_string(number), "small"}});
    store.put({{"0", incompressible(3 << 20)}});

    auto batch = store.begin();
    store.command(*batch, {}, [](rocks::Transaction &transaction) { transaction.erase_range({"0", "1"}); });
    store.commit(*batch);

    eventually([&] { return directory_bytes(local.directory(1)) < 800'000; });
    EXPECT_EQ(store.content().size(), 2000U);
}

// Counts the files that shrink before their deletion.
struct CountingDisk : rocksdb::FileSystemWrapper {
    CountingDisk() : FileSystemWrapper(FileSystem::Default()) {}
    const char *Name() const override { return "CountingDisk"; }

    IOStatus ReopenWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                                IODebugContext *debug) override {
        truncations += contains(path, ".trash");
        return target()->ReopenWritableFile(path, options, file, debug);
    }

    std::atomic<int> truncations{0};
};

TEST_F(DiskSpace, AnObsoleteTableIsFreedInSteps) {
    auto disk = std::make_shared<CountingDisk>();
    auto env = rocksdb::NewCompositeEnv(disk);
    rocksdb::Options tuning;
    tuning.env = env.get();

    ScriptStore store(local.directory(1), tuning);
    store.put({{"a", incompressible(6 << 20)}});
    ASSERT_TRUE(compact_into(store.db(), 1 << 20).ok());
    eventually([&] { return disk->truncations > 0; });
}

TEST_F(DiskSpace, CompactionsAreLimitedUntilLevelZeroGrows) {
    rocksdb::Options tuning;
    tuning.disable_auto_compactions = true;
    ScriptStore store(local.directory(1), tuning);
    auto limiter = store.db().GetOptions().rate_limiter;
    auto is_limited = [&] { return limiter->IsRateLimited(rocksdb::RateLimiter::OpType::kRead); };

    store.put({{"a", incompressible(1 << 20)}});
    ASSERT_TRUE(compact_into(store.db(), 1 << 20).ok());
    EXPECT_GE(limiter->GetTotalBytesThrough(), 1 << 20);

    for (int table = 0; table < 10; ++table) {
        store.put({{"a", "1"}});
        ASSERT_TRUE(store.db().Flush({}).ok());
    }
    eventually([&] { return !is_limited(); });

    ASSERT_TRUE(compact_into(store.db(), 1 << 20).ok());
    eventually(is_limited);
}

TEST_F(DiskSpace, TheLargestCompactionAndTheTrashFitIntoTheReserveOfASmallDisk) {
    constexpr uint64_t CAPACITY = 340 << 20;
    // The partitions become full when this much space is left.
    constexpr uint64_t FREE_BYTES = 56 << 20;

    rocksdb::Options tuning;
    rocks::detail::limit_to_disk(tuning, CAPACITY);
    rocks::detail::Pacer pacer(tuning, CAPACITY);

    ScriptStore store(local.directory(1), tuning);
    store.put({{"a", incompressible(6 << 20)}});
    ASSERT_TRUE(store.db().Flush({}).ok());
    pacer.adapt_rates(store.db(), store.db().DefaultColumnFamily());

    auto &files = *tuning.sst_file_manager;
    auto trash = static_cast<uint64_t>(files.GetMaxTrashDBRatio() * static_cast<double>(files.GetTotalSize()));
    EXPECT_LE(trash, CAPACITY / 50);

    rocksdb::Options used = store.db().GetOptions();
    uint64_t level_zero = static_cast<uint64_t>(used.level0_stop_writes_trigger) * used.write_buffer_size;
    EXPECT_LT(level_zero + used.max_bytes_for_level_base + trash, FREE_BYTES);
}

TEST_F(DiskSpace, TheBacklogIncludesACompactionThatIsDue) {
    rocksdb::Options tuning;
    tuning.disable_auto_compactions = true;
    ScriptStore store(local.directory(1), tuning);

    for (int table = 1; table <= tuning.level0_file_num_compaction_trigger; ++table) {
        EXPECT_LT(rocks::detail::backlog_bytes(store.db(), store.db().DefaultColumnFamily()), 1U << 20);
        store.put({{"a", incompressible(1 << 20)}});
        ASSERT_TRUE(store.db().Flush({}).ok());
    }
    EXPECT_GE(rocks::detail::backlog_bytes(store.db(), store.db().DefaultColumnFamily()), 4U << 20);
}

TEST_F(DiskSpace, WritesSlowDownBeforeTheyStopOnEveryDisk) {
    for (uint64_t mib : {340U, 4096U, 10'240U, 20'480U, 1'000'000U}) {
        rocksdb::Options tuning;
        rocks::detail::limit_to_disk(tuning, mib << 20);

        EXPECT_GT(tuning.level0_slowdown_writes_trigger, tuning.level0_file_num_compaction_trigger) << mib;
        EXPECT_GE(tuning.level0_stop_writes_trigger, tuning.level0_slowdown_writes_trigger + 2) << mib;
    }
}

TEST_F(DiskSpace, CompactionsStayLimitedOnASmallDiskWhileNoneIsDue) {
    constexpr uint64_t CAPACITY = 340 << 20;

    rocksdb::Options tuning;
    rocks::detail::limit_to_disk(tuning, CAPACITY);
    rocks::detail::Pacer pacer(tuning, CAPACITY);

    ScriptStore store(local.directory(1), tuning);
    for (int table = 1; table < tuning.level0_file_num_compaction_trigger; ++table) {
        store.put({{"a", "1"}});
        ASSERT_TRUE(store.db().Flush({}).ok());
    }

    pacer.adapt_rates(store.db(), store.db().DefaultColumnFamily());
    EXPECT_TRUE(tuning.rate_limiter->IsRateLimited(rocksdb::RateLimiter::OpType::kRead));
}

// While it is full, an append writes half of its data and fails.
struct SmallDisk : rocksdb::FileSystemWrapper {
    struct File : rocksdb::FSWritableFileOwnerWrapper {
        File(FilePointer file, SmallDisk &owner, std::string name)
            : FSWritableFileOwnerWrapper(std::move(file)), disk(owner), path(std::move(name)) {}

        using FSWritableFileOwnerWrapper::Append;
        IOStatus Append(const rocksdb::Slice &data, const IOOptions &options, IODebugContext *debug) override {
            if (!disk.rejects(path)) return target()->Append(data, options, debug);

            EXPECT_TRUE(target()->Append({data.data(), data.size() / 2}, options, debug).ok());
            return disk.failure(path);
        }

        SmallDisk &disk;
        std::string path;
    };

    SmallDisk() : FileSystemWrapper(FileSystem::Default()) {}
    const char *Name() const override { return "SmallDisk"; }

    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             IODebugContext *debug) override {
        IOStatus status = target()->NewWritableFile(path, options, file, debug);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file), *this, path);
        return status;
    }
    IOStatus RenameFile(const std::string &from, const std::string &to, const IOOptions &options,
                        IODebugContext *debug) override {
        return rejects(to) ? failure(to) : target()->RenameFile(from, to, options, debug);
    }
    IOStatus GetFreeSpace(const std::string &, const IOOptions &, uint64_t *free, IODebugContext *) override {
        *free = reports_full ? 0 : free_bytes.load();
        return {};
    }

    // RocksDB's own filesystem has no code for an exceeded quota.
    IOStatus failure(const std::string &path) const {
        if (!has_quota) return IOStatus::NoSpace(path);

        errno = EDQUOT;
        return IOStatus::IOError(path);
    }

    bool rejects(const fs::path &path) {
        const char *part = full_for;
        bool is_rejected = part && contains(path.filename(), part);
        rejections += is_rejected;
        return is_rejected;
    }

    // A part of the names of the files that cannot grow.
    std::atomic<const char *> full_for{nullptr};
    std::atomic<bool> reports_full{false};
    std::atomic<uint64_t> free_bytes{1 << 30};
    std::atomic<bool> has_quota{false};
    std::atomic<int> rejections{0};
};

struct FullDisk : Fixture {
    FullDisk() { tuning.env = env.get(); }

    std::shared_ptr<rocks::Store> open_store() const {
        auto get = [](auto &query, auto &view) { return view.get(query.key).value_or(""); };
        auto append = [get](auto &command, auto &transaction) {
            transaction.put(command.key, get(command, transaction).append(command.data));
            return "";
        };
        return std::make_shared<rocks::Store>(local.directory(1) + "/data", append, get, tuning);
    }

    Cluster open_cluster(std::shared_ptr<rocks::Store> store) const {
        return {options(1).set("initial_nodes", local.list(1)), std::move(store)};
    }

    std::shared_ptr<SmallDisk> disk = std::make_shared<SmallDisk>();
    std::unique_ptr<rocksdb::Env> env = rocksdb::NewCompositeEnv(disk);
    rocksdb::Options tuning;
};

TEST_F(FullDisk, AStartedWriteWaitsForSpaceAndLaterBatchesAreRejected) {
    tuning.disable_auto_compactions = true;
    std::optional<ScriptStore> store(std::in_place, local.directory(1), tuning);
    Pairs expected;

    for (auto *part : {".log", ".sst", "MANIFEST", "@"}) {
        disk->rejections = 0;
        disk->full_for = part;
        auto writer = std::async(std::launch::async, [&] {
            store->put({{part, "1"}}, {{part, "1"}});
            store->sync();
            return store->db().Flush({}).ToString();
        });

        eventually([&] { return disk->rejections >= 3; });
        EXPECT_OUTCOME(store->put({{"rejected", "1"}}), "no space") << part;

        disk->full_for = nullptr;
        EXPECT_EQ(writer.get(), "OK");
        expected.insert({{part, "1"}, {std::string("#") + part, "1"}});
    }

    store.emplace(local.directory(1), tuning);
    EXPECT_EQ(store->content(), expected);
}

TEST_F(FullDisk, AWriteBeyondAQuotaWaitsForSpace) {
    ScriptStore store(local.directory(1), tuning);
    disk->has_quota = true;
    disk->full_for = ".log";
    auto writer = std::async(std::launch::async, [&] { store.put({{"a", "1"}}); });

    eventually([&] { return disk->rejections >= 3; });
    EXPECT_OUTCOME(store.put({{"rejected", "1"}}), "no space");

    disk->full_for = nullptr;
    writer.get();
    EXPECT_EQ(store.content(), (Pairs{{"a", "1"}}));
}

TEST_F(FullDisk, CompactionsSnapshotsAndDiagnosticsFailWithoutStoppingTheStore) {
    ScriptStore store(local.directory(1), tuning);
    store.put({{"a", incompressible(3 << 20)}});
    ASSERT_TRUE(store.db().Flush({}).ok());
    std::string stream = stream_of(*store.snapshot({}));

    disk->full_for = "";
    EXPECT_TRUE(compact_into(store.db(), 1 << 20).IsNoSpace());
    EXPECT_OUTCOME(stream_of(*store.snapshot({})), "no space");
    EXPECT_OUTCOME(store.restore({})->write(stream), "no space");

    disk->full_for = nullptr;
    EXPECT_OUTCOME(store.put({{"b", "1"}}), "ok");
    EXPECT_TRUE(compact_into(store.db(), 1 << 20).ok());
}

TEST_F(FullDisk, CompactionsHaveNoLimitWhileSpaceIsScarce) {
    ScriptStore store(local.directory(1), tuning);
    auto limiter = store.db().GetOptions().rate_limiter;
    auto is_limited = [&] { return limiter->IsRateLimited(rocksdb::RateLimiter::OpType::kRead); };

    disk->free_bytes = 5 << 20;
    eventually([&] { return !is_limited(); });

    disk->free_bytes = uint64_t{1} << 40;
    eventually(is_limited);
}

TEST_F(FullDisk, ASnapshotIsIngestedOnlyIfItsCompactionFits) {
    ScriptStore sender(local.directory(1), {});
    sender.put({{"a", incompressible(3 << 20)}});

    ScriptStore store(local.directory(2), tuning);
    store.put({{"b", incompressible(2 << 20)}});
    ASSERT_TRUE(store.db().Flush({}).ok());

    disk->free_bytes = 5 << 20;
    EXPECT_OUTCOME(store.install(*sender.snapshot({}), {}, {}), "no space");
    EXPECT_EQ(store.content().count("b"), 1u);

    disk->free_bytes = 7 << 20;
    EXPECT_OUTCOME(store.install(*sender.snapshot({}), {}, {}), "ok");
    EXPECT_EQ(store.content().count("a"), 1u);
}

TEST_F(FullDisk, ClosingAndOpeningDoNotWaitForSpace) {
    rocksdb::FlushOptions in_background;
    in_background.wait = false;

    for (auto *part : {".sst", "MANIFEST"}) {
        std::optional<ScriptStore> store(std::in_place, local.directory(1), tuning);
        store->put({{"a", part}});

        disk->rejections = 0;
        disk->full_for = part;
        ASSERT_TRUE(store->db().Flush(in_background).ok());
        eventually([&] { return disk->rejections > 0; });
        EXPECT_OUTCOME(store.emplace(local.directory(1), tuning), "no space");

        disk->full_for = nullptr;
        EXPECT_EQ(store.emplace(local.directory(1), tuning).content(), (Pairs{{"a", part}}));
    }
}

TEST_F(FullDisk, AShutdownEndsTheWaitOfAStartedWrite) {
    std::optional<Cluster> cluster;
    const std::pair<const char *, std::function<void()>> shutdowns[] = {
        {".log", [&] { cluster.reset(); }},
        {".log", [&] { error_of([&] { cluster->shutdown(); }); }},
        {"@", [&] { error_of([&] { cluster->shutdown_gracefully(0s); }); }},
    };

    std::string expected;
    for (const auto &[part, shut_down] : shutdowns) {
        cluster = open_cluster(open_store());
        expected += "x";
        eventually([&] { return cluster->propose_with_id(expected, "a", "x").ok(); });

        disk->rejections = 0;
        disk->full_for = part;
        eventually([&] {
            error_of([&] { cluster->propose("b", "", RequestLimits(100ms)); });
            return disk->rejections > 0;
        });

        auto stopped = std::async(std::launch::async, shut_down);
        EXPECT_EQ(stopped.wait_for(2min), std::future_status::ready) << part;
        disk->full_for = nullptr;
        stopped.get();
        cluster.reset();
    }

    cluster = open_cluster(open_store());
    eventually([&] { return cluster->read("a", "").data() == expected; });
}

TEST_F(FullDisk, AClusterResumesItsWritesWithoutARestart) {
    auto store = open_store();
    Cluster cluster = open_cluster(store);
    eventually([&] { return cluster.propose_with_id("first", "a", "1").ok(); });

    disk->reports_full = true;
    EXPECT_THROW(cluster.propose_with_id("second", "a", "2", RequestLimits(500ms)), Error);
    EXPECT_OUTCOME(store->sync(), "ok");

    disk->reports_full = false;
    eventually([&] { return cluster.propose_with_id("second", "a", "2").ok(); });
    eventually([&] { return cluster.read("a", "").data() == "12"; });
}

} // namespace
