// The RocksDB store with corrupt, truncated and missing files, without a node.
#include "damage.hpp"

#include <rocksdb/sst_file_manager.h>

namespace {

// Fails as RocksDB's own filesystem does, with a plain I/O error and the cause in `errno`.
struct FaultyDisk : rocksdb::FileSystemWrapper {
    using TablePointer = std::unique_ptr<rocksdb::FSRandomAccessFile>;
    static constexpr uint64_t BAD_OFFSET = 52'000;

    struct File : rocksdb::FSRandomAccessFileOwnerWrapper {
        File(TablePointer file, FaultyDisk &owner, const std::string &path)
            : FSRandomAccessFileOwnerWrapper(std::move(file)), disk(owner), number(rocks::detail::file_number(path)) {}

        IOStatus Read(uint64_t offset, size_t size, const IOOptions &options, rocksdb::Slice *result, char *scratch,
                      IODebugContext *debug) const override {
            bool is_bad = number == disk.bad_table && offset <= BAD_OFFSET && BAD_OFFSET < offset + size;
            return is_bad ? failure(EIO) : target()->Read(offset, size, options, result, scratch, debug);
        }

        FaultyDisk &disk;
        uint64_t number;
    };

    FaultyDisk() : FileSystemWrapper(FileSystem::Default()) {}
    const char *Name() const override { return "FaultyDisk"; }

    IOStatus NewRandomAccessFile(const std::string &path, const rocksdb::FileOptions &options, TablePointer *file,
                                 IODebugContext *debug) override {
        auto status = lacks_descriptor() ? failure(ENFILE) : target()->NewRandomAccessFile(path, options, file, debug);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file), *this, path);
        return status;
    }
    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             IODebugContext *debug) override {
        return lacks_descriptor() ? failure(EMFILE) : target()->NewWritableFile(path, options, file, debug);
    }
    IOStatus NewDirectory(const std::string &path, const IOOptions &options,
                          std::unique_ptr<rocksdb::FSDirectory> *directory, IODebugContext *debug) override {
        return lacks_descriptor() ? failure(ENOMEM) : target()->NewDirectory(path, options, directory, debug);
    }

    static IOStatus failure(int cause) {
        errno = cause;
        return IOStatus::IOError("injected");
    }

    bool lacks_descriptor() { return is_scarce && ++attempts % 2 == 1; }

    std::atomic<uint64_t> bad_table{UINT64_MAX};
    // Every other attempt to open a file fails.
    std::atomic<bool> is_scarce{false};
    std::atomic<int> attempts{0};
};

struct Corruption : Fixture {
    Corruption() { tuning.disable_auto_compactions = true; }

    void open() { store.emplace(home, tuning); }

    // Starts with one table in level 0. It has the keys from "100" to "159", and each pair fills a block.
    void create() {
        store.reset();
        fs::remove_all(home);
        open();

        std::string value = incompressible(5000);
        model.clear();
        for (int number = 100; number < 160; ++number) model[std::to_string(number)] = value;
        store->put(model);
        ASSERT_TRUE(store->db().Flush({}).ok());
    }

    void create_small_tables(uint64_t table_bytes = 48'000) {
        create();
        ASSERT_TRUE(compact_into(store->db(), table_bytes).ok());
    }

    std::string table(size_t index) { return table_paths(store->db()).at(index); }

    static void drain(std::unique_ptr<Source> source) { stream_of(*source); }

    void expect_all_scans_to_fail() {
        EXPECT_OUTCOME(store->query({}, pairs_of), "corrupt");
        EXPECT_OUTCOME(store->command(*store->begin(), {}, pairs_of), "corrupt");
        EXPECT_OUTCOME(drain(store->snapshot({})), "corrupt");
        EXPECT_OUTCOME(drain(store->checksum({})), "corrupt");
        EXPECT_OUTCOME(store->measure({}), "corrupt");
        EXPECT_OUTCOME(store->scan_pairs({}, Direction::backward, [](auto, auto) { return true; }), "corrupt");
    }

    void install(Range range) {
        sender.put(model);
        store->install(*sender.snapshot(range), range, range);
    }

    // Does what the cluster does with a corrupt replica.
    void replace(Range range) {
        EXPECT_OUTCOME(drain(store->checksum(range)), "corrupt");

        auto limiter = store->db().GetOptions().rate_limiter;
        int64_t limited_bytes = limiter->GetTotalBytesThrough();
        store->clear(range);
        EXPECT_EQ(limiter->GetTotalBytesThrough(), limited_bytes) << "a purge must not be paced";

        install(range);
    }

    void find_damage() {
        EXPECT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());
        eventually([&] { return store->known_damage({}).has_value(); });
    }

    void wait_for_purge(const std::string &bad) {
        eventually([&] {
            EXPECT_FALSE(store->known_damage({}));
            return !std::ranges::contains(table_paths(store->db()), bad);
        });
    }

    void expect_repaired() {
        EXPECT_EQ(store->db().VerifyChecksum().ToString(), "OK");
        EXPECT_TRUE(store->content() == model);
        EXPECT_EQ(compact_into(store->db(), 1 << 20).ToString(), "OK");

        open();
        EXPECT_TRUE(store->content() == model);
    }

    // Damages a file of a closed store in several ways, and restores the file each time.
    void expect_damage_to_be_rejected(const fs::path &file) {
        SCOPED_TRACE(file);
        std::string saved = local.directory(3);
        fs::copy_file(file, saved, fs::copy_options::overwrite_existing);

        uintmax_t size = fs::file_size(file);
        const std::function<void()> damages[] = {
            [&] { fs::resize_file(file, size - 1); }, [&] { fs::resize_file(file, 0); }, [&] { fs::remove(file); },
            [&] { flip_bit(file, size - 1); },        [&] { flip_bit(file, 5, 6); },
        };
        for (const auto &damage : damages) {
            damage();
            for (int attempt = 0; attempt < 2; ++attempt) ASSERT_EQ(outcome_of([&] { open(); }), "corrupt");
            fs::copy_file(saved, file, fs::copy_options::overwrite_existing);
        }
    }

    const std::string home = local.directory(1);
    std::shared_ptr<FaultyDisk> disk = std::make_shared<FaultyDisk>();
    std::unique_ptr<rocksdb::Env> faulty_env = rocksdb::NewCompositeEnv(disk);
    rocksdb::Options tuning = small_memtables();
    std::optional<ScriptStore> store;
    ScriptStore sender{local.directory(2)};
    Pairs model;
};

TEST_F(Corruption, NoScanEndsAtATableThatCannotBeRead) {
    create_small_tables();
    flip_bit(table(1), 100);
    expect_all_scans_to_fail();
    EXPECT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());

    create_small_tables();
    fs::resize_file(table(1), 0);
    expect_all_scans_to_fail();
    EXPECT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());
}

TEST_F(Corruption, AScanVisitsNoPairAfterTheCorruptBlock) {
    create_small_tables();
    store->put({{"150", "in the memtable"}});
    flip_bit(table(1), 100);

    auto scan = [](auto &view) { view.scan({}, Direction::forward, [](auto key, auto) { return key != "150"; }); };
    EXPECT_OUTCOME(store->query({}, scan), "corrupt");
    EXPECT_OUTCOME(store->command(*store->begin(), {}, scan), "corrupt");
}

TEST_F(Corruption, ACorruptBlockAmongDeletedPairsDoesNotHideTheRestOfItsTable) {
    create();
    {
        // The snapshot keeps the deleted pairs in the table of their range deletion.
        rocksdb::ManagedSnapshot snapshot(&store->db());
        store->clear({"", "130"});
        ASSERT_TRUE(compact_into(store->db(), 1 << 20).ok());
    }
    flip_bit(table(0), 52'000);

    EXPECT_OUTCOME(store->has_data({}), "corrupt");
    expect_all_scans_to_fail();
}

TEST_F(Corruption, TheRecordsAreCompleteOrFail) {
    {
        rocks::detail::Database database(home, tuning);
        for (auto *key : {"a", "b", "c"}) {
            ASSERT_TRUE(database->Put({}, database.records(), key, incompressible(5000)).ok());
        }
        ASSERT_TRUE(compact_into(*database.get(), 1, database.records()).ok());
        flip_bit(table_paths(*database.get(), database.records()).at(1), 100);
    }

    open();
    EXPECT_OUTCOME(store->records(), "corrupt");
}

TEST_F(Corruption, BlocksAreCheckedWithEveryWayOfReading) {
    for (int variant = 0; variant < 4; ++variant) {
        SCOPED_TRACE(variant);
        rocksdb::BlockBasedTableOptions format;
        format.no_block_cache = variant != 2;
        format.checksum = static_cast<rocksdb::ChecksumType>(rocksdb::kCRC32c + variant);
        if (variant == 2) format.index_type = rocksdb::BlockBasedTableOptions::kTwoLevelIndexSearch;
        format.metadata_block_size = 32;

        tuning.table_factory.reset(rocksdb::NewBlockBasedTableFactory(format));
        tuning.use_direct_reads = variant == 0;
        tuning.allow_mmap_reads = variant == 1;
        tuning.max_open_files = variant >= 2 ? 20 : -1;
        create_small_tables();
        open();
        EXPECT_OUTCOME(drain(store->checksum({})), "ok");

        flip_bit(table(1), 100);
        expect_all_scans_to_fail();
    }
}

TEST_F(Corruption, NoScanEndsAtATableThatCannotBeOpened) {
    tuning.max_open_files = 20;
    tuning.table_cache_numshardbits = 0;
    // RocksDB cannot keep this many tables open.
    create_small_tables(1);
    open();

    flip_bit(table(15), fs::file_size(table(15)) - 1);
    expect_all_scans_to_fail();

    fs::remove(table(15));
    expect_all_scans_to_fail();
}

TEST_F(Corruption, AFunctionCannotHideAFailureOrItsKind) {
    create();
    flip_bit(table(0), 52'000);

    const std::function<void(const rocks::View &)> functions[] = {
        [](auto &view) { error_of([&] { view.get("110"); }); },
        [](auto &view) { error_of([&] { pairs_of(view); }); },
        [](auto &view) { throw std::runtime_error(error_of([&] { pairs_of(view); }).what()); },
    };
    for (const auto &function : functions) {
        EXPECT_OUTCOME(store->query({}, function), "corrupt");
        EXPECT_OUTCOME(store->command(*store->begin(), {}, function), "corrupt");
    }

    EXPECT_OUTCOME(store->query({"a", "b"}, [](auto &view) { view.get("x"); }), "bad query");
    EXPECT_OUTCOME(store->query({}, [](auto &) { throw std::runtime_error("cannot parse the value"); }), "plain");
}

TEST_F(Corruption, AFullDiskIsNotCorruption) {
    tuning.sst_file_manager.reset(rocksdb::NewSstFileManager(tuning.env));
    tuning.sst_file_manager->SetMaxAllowedSpaceUsage(1);
    open();

    store->put({{"a", "1"}});
    store->db().Flush({}).PermitUncheckedError();
    eventually([&] { return outcome_of([&] { store->put({{"a", "2"}}); }) != "ok"; });
    EXPECT_OUTCOME(store->put({{"a", "2"}}), "no space");
}

TEST_F(Corruption, ACorruptSnapshotIsRejectedWithoutBlamingTheReceiver) {
    create();
    std::string stream = stream_of(*store->snapshot({}));
    stream[200] ^= 1;

    EXPECT_OUTCOME(sender.install(*string_source(stream), {}, {}), "plain");
    EXPECT_FALSE(sender.has_data({}));
}

TEST_F(Corruption, AStoreThatHasLostSyncedBytesDoesNotOpenAndStaysUnchanged) {
    // Only the first log has the record of the flushed pair, and only the second log has the last batch.
    open();
    store->put({{"a", "1"}}, {{"r", "1"}});
    ASSERT_TRUE(store->db().Flush({}).ok());
    store->put({{"b", "1"}}, {{"s", "1"}});
    store->sync();
    Pairs content = store->content();
    store.reset();

    ASSERT_EQ(files_named(home + "/db", ".log").size(), 2U);
    for (auto *part : {".log", "MANIFEST", "CURRENT"}) {
        for (const auto &file : files_named(home + "/db", part)) expect_damage_to_be_rejected(file);
    }

    open();
    EXPECT_EQ(store->content(), content);

    store.reset();
    fs::remove_all(home + "/db");
    for (int start = 0; start < 2; ++start) open();
    EXPECT_EQ(store->content(), Pairs{});
}

TEST_F(Corruption, AnInstallationDoesNotOutliveAnEarlierBatch) {
    open();
    store->put({{"x", "1"}}, {{"x", "1"}});
    model["a"] = incompressible(LARGE_SNAPSHOT_BYTES);
    install({"a", "b"});
    store.reset();

    expect_damage_to_be_rejected(files_named(home + "/db", ".log").at(0));
}

TEST_F(Corruption, AStoreWithoutMarkersOpensUnlessItHasNoLog) {
    create();
    store.reset();
    fs::remove_all(home + "/synced");
    open();
    EXPECT_TRUE(store->content() == model);

    store.reset();
    for (const auto &file : files_named(home, ".log")) fs::remove(file);
    fs::remove_all(home + "/synced");
    EXPECT_OUTCOME(open(), "corrupt");
}

TEST_F(Corruption, TheMarkersOfObsoleteFilesAreIgnoredAndDeleted) {
    create();
    fs::copy(home + "/synced", local.directory(3));
    open();
    store.reset();

    // An earlier release does not update the markers.
    fs::remove_all(home + "/synced");
    fs::copy(local.directory(3), home + "/synced");
    open();
    EXPECT_TRUE(store->content() == model);

    // A flush deletes its log, and the marker stays until the next fsync.
    store->put(model);
    ASSERT_TRUE(store->db().Flush({}).ok());
    open();
    store->put(model);
    store->sync();
    EXPECT_EQ(files_named(home + "/synced", "@").size(), 2U);
}

TEST_F(Corruption, TheDigestOfAMarkerIsStable) {
    std::string data = "the bytes of a log, \xff included";
    for (size_t cut = 0; cut < data.size(); ++cut) {
        rocks::detail::Digest digest;
        digest.add(data.substr(0, cut));
        digest.add(data.substr(cut));
        ASSERT_EQ(digest.text(), "30-3308769539507976663");
    }
}

TEST_F(Corruption, ReplacingARangeDropsItsCorruptTables) {
    create_small_tables();
    flip_bit(table(1), 100);
    fs::resize_file(table(2), 0);
    replace({"105", "145"});
    expect_repaired();

#if ROCKSDB_MAJOR < 9
    create();
    flip_bit(table(0), 100);
    replace({});
    expect_repaired();
#endif

    // The largest key of an ingested table is the first key of the next partition. With dynamic levels, which are
    // the default of later versions, that table would be in level 0.
    tuning.level_compaction_dynamic_level_bytes = false;
    create_small_tables();
    install({"105", "145"});
    flip_bit(table(0), 100);
    replace({"105", "145"});
    expect_repaired();
}

TEST_F(Corruption, APurgeKeepsTheFirstKeyOfTheNextPartition) {
    create_small_tables(1 << 20);
    flip_bit(table(0), 52'000);
    replace({"", "159"});
    expect_repaired();
}

TEST_F(Corruption, ATableIsRewrittenWhenItsLastCorruptPartitionIsReplaced) {
    create();
    flip_bit(table(0), 52'000);
    flip_bit(table(0), 202'000);
    replace({"105", "120"});
    replace({"130", "150"});
    expect_repaired();

    create();
    fs::resize_file(table(0), 152'000);
    replace({"120", "140"});
    replace({"140", {}});
    expect_repaired();
}

TEST_F(Corruption, CorruptionThatACompactionFindsIsReportedAndRepairedAfterARestart) {
    create();
    model["0"] = incompressible(1 << 20);
    model["1"] = "the measurement stops reading here";
    store->put({*model.find("0"), *model.find("1")});
    flip_bit(table(0), 52'000);

    EXPECT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());
    EXPECT_OUTCOME(store->measure({"", "159"}), "corrupt");
    EXPECT_OUTCOME(store->measure({"120", {}}), "ok");
    EXPECT_OUTCOME(store->put({*model.find("1")}), "ok");

    open();
    store->clear({"", "120"});
    install({"", "120"});
    expect_repaired();
}

TEST_F(Corruption, AQueryNeverSeesAPartOfAPurge) {
    create_small_tables();
    flip_bit(table(1), 100);
    EXPECT_OUTCOME(store->content(), "corrupt");

    bool is_cleared = false;
    bool is_consistent = false;
    store->query({}, [&](auto &view) {
        auto before = view.get("100");
        if (!std::exchange(is_cleared, true)) store->clear({});
        is_consistent = view.get("100") == before;
    });
    EXPECT_TRUE(is_consistent);
}

TEST_F(Corruption, ATableThatCannotBePurgedYetFailsNoWrite) {
    create();
    flip_bit(table(0), 100);
    EXPECT_OUTCOME(replace({"", "120"}), "corrupt");
    store->query({"120", {}}, [](auto &view) { EXPECT_EQ(pairs_from("120", view).size(), 40U); });

    for (int count = 0; count < 310; ++count) ASSERT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());
    EXPECT_OUTCOME(store->put({{"a", "1"}}), "ok");
}

TEST_F(Corruption, DamageThatOnlyACompactionFindsIsReportedUntilItsRangeIsCleared) {
    create();
    flip_bit(table(0), 52'000);
    EXPECT_FALSE(store->known_damage({}));
    find_damage();

    EXPECT_TRUE(store->known_damage({"110", "111"}));
    EXPECT_FALSE(store->known_damage({"", "109"}));
    EXPECT_FALSE(store->known_damage({"113", {}}));

    // The block is the first block of its partition, so the rewrite must start to skip in the previous partition.
    store->clear({"110", "120"});
    EXPECT_FALSE(store->known_damage({"110", "120"}));
    EXPECT_TRUE(store->known_damage({"105", "110"}));

    store->clear({"105", "110"});
    EXPECT_FALSE(store->known_damage({}));
    install({"105", "120"});
    expect_repaired();
}

TEST_F(Corruption, ATableWhoseFirstBlockIsCorruptIsReportedAndDroppedAsAWhole) {
    create_small_tables(100'000);
    flip_bit(table(1), 100);
    find_damage();

    std::vector<std::string> reported;
    for (const auto &[key, value] : model) {
        if (store->known_damage({key, key + '\0'})) reported.push_back(key);
    }
    ASSERT_GT(reported.size(), 10U);
    ASSERT_LT(reported.size(), 30U);

    store->clear({"", reported[5]});
    store->clear({reported[5], reported.back() + '\0'});
    install({"", reported.back() + '\0'});
    expect_repaired();
}

TEST_F(Corruption, ASnapshotThatReplacesDamagedDataEndsTheReportAndTheTable) {
    for (const char *end : {"115", "150"}) {
        create_small_tables(1 << 20);
        std::string bad = table(0);
        flip_bit(bad, 52'000);
        find_damage();

        // The first snapshot becomes a batch, and the second is ingested.
        install({"105", end});
        EXPECT_FALSE(store->known_damage({}));

        wait_for_purge(bad);
        expect_repaired();
    }
}

TEST_F(Corruption, DamageInReplacedDataIsPurgedWithoutAReport) {
    create_small_tables(1 << 20);
    std::string bad = table(0);
    install({"105", "150"});
    flip_bit(bad, 52'000);

    EXPECT_TRUE(compact_into(store->db(), 1 << 20).IsCorruption());
    wait_for_purge(bad);
    expect_repaired();
}

TEST_F(Corruption, AnUnreadableSectorCountsAsCorruption) {
    tuning.env = faulty_env.get();
    create();
    disk->bad_table = std::stoull(fs::path(table(0)).stem());
    find_damage();

    EXPECT_OUTCOME(store->query({}, [](auto &view) { view.get("110"); }), "corrupt");
    EXPECT_FALSE(store->known_damage({"120", {}}));
    EXPECT_OUTCOME(store->put({*model.find("130")}), "ok");

    replace({"105", "120"});
    expect_repaired();
}

TEST_F(Corruption, AShortageOfDescriptorsOnlyDelaysSyncsFlushesAndCompactions) {
    tuning.env = faulty_env.get();
    create();
    disk->is_scarce = true;

    // The first fsync of a log creates its marker.
    store->put(model);
    store->sync();
    EXPECT_EQ(compact_into(store->db(), 1 << 20).ToString(), "OK");
    store->put(model);
    store->sync();

    disk->is_scarce = false;
    expect_repaired();
}

TEST_F(Corruption, WritesFailInsteadOfWaitingForACompactionThatCannotSucceed) {
    tuning.disable_auto_compactions = false;
    tuning.level0_file_num_compaction_trigger = 2;
    tuning.level0_slowdown_writes_trigger = 2;
    tuning.level0_stop_writes_trigger = 2;
    create();
    flip_bit(table(0), 100);

    store->put(model);
    store->db().Flush({}).PermitUncheckedError();
    EXPECT_OUTCOME(store->put(model), "corrupt");

    uint64_t failures = 0;
    ASSERT_TRUE(store->db().GetIntProperty("rocksdb.background-errors", &failures));
    EXPECT_LT(failures, 300U);
}

} // namespace
