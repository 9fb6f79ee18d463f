// The RocksDB store without a node.
#include "script_store.hpp"

#include <rocksdb/perf_context.h>
#include <rocksdb/slice_transform.h>

#include <fstream>

namespace {

struct RocksStore : Fixture {
    ScriptStore store{local.directory(1)}, other{local.directory(2)};

    static std::string key(size_t number) { return "a/long/common/prefix/" + std::to_string(100'000 + number); }

    static void fill(ScriptStore &target, size_t count, size_t value_bytes) {
        std::string value = incompressible(value_bytes);
        for (size_t number = 0; number < count; ++number) target.put({{key(number), value}});
        ASSERT_TRUE(target.db().Flush({}).ok());
    }

    static std::string checksum_input(ScriptStore &target) {
        std::string all, chunk;
        for (auto source = target.checksum({}); !(chunk = std::get<0>(source->next(4))).empty();) all += chunk;
        return all;
    }

    static uint64_t table_bytes(ScriptStore &target) {
        uint64_t size = 0;
        EXPECT_TRUE(target.db().GetIntProperty("rocksdb.live-sst-files-size", &size));
        return size;
    }
};

TEST_F(RocksStore, AnUncheckedCommandSeesItsBatchButOnlyItsPartition) {
    store.put({{"a", "1"}, {"c", "1"}, {"d", "1"}, {"x", "1"}});
    Pairs before = store.content();
    auto batch = store.begin();
    store.command(*batch, {}, [](auto &transaction) {
        for (auto *name : {"aa", "b", "m"}) transaction.put(name, "2");
        transaction.erase("c");
    });
    store.unchecked_command(*batch, {"b", "m"}, [](auto &transaction) {
        EXPECT_EQ(pairs_of(transaction), (Pairs{{"b", "2"}, {"d", "1"}}));
        EXPECT_EQ(transaction.get("b"), "2");
        EXPECT_FALSE(transaction.get("c"));
        EXPECT_THROW(transaction.put("m", ""), std::out_of_range);
        EXPECT_THROW(transaction.get("a"), std::out_of_range);
    });
    batch.reset();
    EXPECT_EQ(store.content(), before);
}

TEST_F(RocksStore, ACommandCanWriteWhileItScans) {
    store.put({{"a", "1"}, {"c", "1"}, {"d", "1"}});
    auto batch = store.begin();
    std::string visited;
    store.command(*batch, {}, [&](auto &transaction) {
        transaction.scan({}, Direction::forward, [&](auto name, auto) {
            if (name == "a") transaction.put("b", std::string(1000, 'b'));
            transaction.erase("c");
            transaction.erase(name);
            visited += name;
            return true;
        });
    });
    store.commit(*batch);
    EXPECT_EQ(visited, "abd");
    EXPECT_FALSE(store.has_data({}));
}

TEST_F(RocksStore, ACommandThatCatchesAFailureOfTheDiskStillFails) {
    fill(store, 3, 8000);
    std::vector<rocksdb::LiveFileMetaData> tables;
    store.db().GetLiveFilesMetaData(&tables);
    std::fstream(tables.at(0).db_path + tables.at(0).name).seekp(12'000) << "corrupts the second pair";
    auto catching = [&](const std::function<void(rocks::Transaction &)> &access) {
        auto command = [&](auto &transaction) { EXPECT_ANY_THROW(access(transaction)); };
        return error_of([&] { store.command(*store.begin(), {"", "m"}, command); }).code;
    };
    EXPECT_EQ(catching([](auto &view) { view.get(key(1)); }), RAFTYARD_STORAGE);
    EXPECT_EQ(catching(pairs_of), RAFTYARD_STORAGE);
    // This exception is the same on all replicas.
    auto throwing = [](auto &view) { view.scan({}, Direction::forward, [](auto, auto) -> bool { throw 1; }); };
    EXPECT_EQ(catching(throwing), RAFTYARD_OK);
}

TEST_F(RocksStore, ASnapshotReplacesExactlyItsRangeWithTheDataOfItsMoment) {
    store.put({{"a", "new"}, {"d", "new"}, {"e", "new"}, {"m", "new"}}, {{"private", "1"}});
    auto source = store.snapshot({"d", "m"});
    store.put({{"e", "later"}, {"f", "later"}});
    for (auto *name : {"a", "b", "d", "g", "m", "x", "\xff\xff"}) other.put({{name, "old"}}, {{"gone", "1"}});
    other.install(*source, {"d", "m"}, {"b", "x"}, {{"r", "1"}, {"gone", ""}, {"r", "2"}});
    EXPECT_EQ(other.content(),
              (Pairs{{"#r", "2"}, {"a", "old"}, {"d", "new"}, {"e", "new"}, {"x", "old"}, {"\xff\xff", "old"}}));

    other.install(*store.snapshot({"n", {}}), {"n", {}}, {"e", {}});
    EXPECT_EQ(other.content(), (Pairs{{"#r", "2"}, {"a", "old"}, {"d", "new"}}));
}

TEST_F(RocksStore, AnIngestedSnapshotAlsoReplacesTheKeysOnBothSidesOfItsRange) {
    std::string value(2 << 20, 'n');
    store.put({{"e", value}});
    for (auto *name : {"a", "b", "d", "m", "x"}) other.put({{name, "old"}}, {{"gone", "1"}});

    other.install(*store.snapshot({"d", "m"}), {"d", "m"}, {"b", "x"}, {{"r", "1"}, {"gone", ""}, {"r", "2"}});
    EXPECT_TRUE(other.content() == (Pairs{{"#r", "2"}, {"a", "old"}, {"e", value}, {"x", "old"}}));
}

TEST_F(RocksStore, RandomWritesInstallationsAndRestartsMatchAModel) {
    // With --gtest_repeat, each run continues the sequence.
    static std::mt19937 random;
    std::optional<ScriptStore> tested(std::in_place, local.directory(3), small_memtables());
    Pairs model;
    for (int step = 0; step < 100; ++step) {
        size_t first = random() % 20, action = random() % 10;
        std::string start = key(first), end = key(first + 1 + random() % 8), value = std::to_string(step);
        // Some snapshots are written as a batch, and the others are ingested.
        std::string padding(step % 3 == 0 ? LARGE_SNAPSHOT_BYTES : 0, ' ');
        store.put({{key(random() % 28), "sent " + value + padding}});
        Pairs sent = store.content(), before = model;
        auto earlier_source = tested->snapshot({});
        model["#r"] = value;
        if (action < 4) model.erase(model.lower_bound(start), model.lower_bound(end));
        if (action < 3) {
            tested->install(*store.snapshot({start, end}), {start, end}, {start, end}, {{"r", value}});
            model.insert(sent.lower_bound(start), sent.lower_bound(end));
        } else if (action == 3) {
            auto batch = tested->begin();
            batch->clear({start, end});
            tested->commit(*batch, {{"r", value}});
        } else {
            tested->put({{start, model[start] = value}}, {{"r", value}});
        }
        if (random() % 10 == 0) {
            other.install(*earlier_source, {}, {});
            before.erase("#r");
            ASSERT_EQ(other.content(), before) << step;
            earlier_source.reset();
            tested.emplace(local.directory(3), small_memtables());
        }
        ASSERT_EQ(tested->content(), model) << step;
    }
}

TEST_F(RocksStore, ASnapshotOfAnotherRangeChangesNothing) {
    store.put({{"a", "new"}});
    other.put({{"x", "old"}});
    EXPECT_EQ(error_of([&] { other.install(*store.snapshot({}), {"", "m"}, {"", "m"}); }).code, RAFTYARD_WRONG_DATA);
    EXPECT_EQ(other.content(), (Pairs{{"x", "old"}}));
}

TEST_F(RocksStore, ALargeSnapshotIsWrittenInStepsAndBypassesLevelZero) {
    fill(store, 560, 64 << 10);
    EXPECT_GE(other.install(*store.snapshot({}), {}, {}), 33U);
    std::vector<rocksdb::LiveFileMetaData> tables;
    other.db().GetLiveFilesMetaData(&tables);
    EXPECT_EQ(std::ranges::count_if(tables, [](auto &table) { return table.level > 0; }), 2);

    other.put({{key(511) + "-between-the-tables", "old"}});
    other.install(*store.snapshot({}), {}, {});
    EXPECT_TRUE(other.content() == store.content());

    EXPECT_TRUE(std::holds_alternative<Pending>(store.snapshot({})->next(1)));
    EXPECT_TRUE(fs::is_empty(local.directory(1) + "/outgoing-snapshots"));
}

TEST_F(RocksStore, ClearedAndReplacedRangesFreeTheirDiskSpace) {
    for (auto *target : {&store, &other}) {
        fill(*target, 200, 16 << 10);
        ASSERT_TRUE(target->db().CompactRange({}, nullptr, nullptr).ok());
        ASSERT_GT(table_bytes(*target), 3'000'000U);
    }
    store.put({{"b", "kept"}});
    auto batch = store.begin();
    batch->clear({"", "b"});
    store.commit(*batch, {{"r", "1"}});
    EXPECT_EQ(store.content(), (Pairs{{"#r", "1"}, {"b", "kept"}}));
    other.install(*store.snapshot({}), {}, {});
    eventually([&] { return table_bytes(store) < 100'000; });
    eventually([&] { return table_bytes(other) < 100'000; });
}

TEST_F(RocksStore, ConcurrentBatchesCanClearALargeRange) {
    ASSERT_TRUE(store.db().SetOptions({{"disable_auto_compactions", "true"}}).ok());
    fill(store, 2, 800'000);
    auto clear_repeatedly = [&] {
        for (int round = 0; round < 20; ++round) {
            auto batch = store.begin();
            batch->clear({});
            EXPECT_NO_THROW(store.commit(*batch));
        }
    };
    std::thread writers[4];
    for (auto &writer : writers) writer = std::thread(clear_repeatedly);
    for (auto &writer : writers) writer.join();
    EXPECT_FALSE(store.has_data({}));
}

TEST_F(RocksStore, ASmallRangeIsMeasuredExactly) {
    store.put({{"a", "123"}, {"b", "123"}, {"c", "123"}, {"d", "123"}}, {{"r", "1"}});
    EXPECT_EQ(store.measure({}).bytes, 16U);
    EXPECT_EQ(store.measure({}).middle, "c");
    EXPECT_EQ(store.measure({"b", "c"}).middle, "");
    EXPECT_EQ(store.measure({"e", {}}).bytes, 0U);
    EXPECT_TRUE(store.has_data({"d", {}}) && !store.has_data({"", "a"}));
}

TEST_F(RocksStore, ALargeRangeIsHalvedWithoutReadingIt) {
    store.put({{"", "first"}, {"\xff", "last"}});
    fill(store, 2000, 8000);
    rocksdb::get_perf_context()->Reset();
    Size size = store.measure({});
    EXPECT_NEAR(double(rocksdb::get_perf_context()->block_read_byte), 1.5e6, 1e6);
    EXPECT_NEAR(double(size.bytes), 16e6, 1e6);
    EXPECT_TRUE(key(900) < size.middle && size.middle < key(1100)) << size.middle;
    size = store.measure({key(1234), key(1634)});
    EXPECT_TRUE(key(1414) < size.middle && size.middle < key(1454)) << size.middle;
}

TEST_F(RocksStore, RangesInTheMemtableAreHalvedToo) {
    for (size_t number = 0; number < 2000; ++number) store.put({{key(number), std::string(4000, 'v')}});
    for (size_t first = 0; first < 2000; first += 500) {
        Size size = store.measure({key(first), key(first + 500)});
        EXPECT_EQ(size.bytes, 500 * (4000 + key(0).size()));
        EXPECT_TRUE(key(first + 225) < size.middle && size.middle < key(first + 275)) << size.middle;
    }
}

TEST_F(RocksStore, TheFormatsOfVersionOneAreStable) {
    store.put({{"", ""}, {"key", "value"}}, {{"r", "1"}});
    std::string value;
    EXPECT_TRUE(store.db().Get({}, "dkey", &value).ok() && value == "value");
    std::vector<std::string> families;
    EXPECT_TRUE(rocksdb::DB::ListColumnFamilies({}, local.directory(1) + "/db", &families).ok());
    EXPECT_EQ(families, (std::vector<std::string>{"default", "raftyard-records"}));
    EXPECT_EQ(checksum_input(store), "0:0:3:key5:value");

    using namespace std::string_literals;
    std::string stream = stream_of(*store.snapshot({"k", {}}));
    std::string summary = "\7\0summary\15"s + std::string(24, '\0') + "1:12:dk1:e1:1";
    EXPECT_EQ(stream.substr(0, 7), "\5\0"s + "0.sst");
    EXPECT_EQ(stream.substr(32 + rocks::detail::from_little_endian(stream.substr(7, 8))), summary);
}

TEST_F(RocksStore, ItsDirectoriesArePrivate) {
    namespace fs = std::filesystem;
    std::string directory = local.directory(3) + "/store";

    for (const char *state : {"new", "existing"}) {
        ScriptStore opened(directory);
        std::vector<fs::path> paths{directory};
        for (const auto &entry : fs::directory_iterator(directory)) paths.push_back(entry.path());

        for (const auto &path : paths) {
            EXPECT_EQ(fs::status(path).permissions(), fs::perms::owner_all) << state << ' ' << path;
            fs::permissions(path, fs::perms::all);
        }
    }
}

TEST_F(RocksStore, UnsuitableDirectoriesAndOptionsAreRejected) {
    rocksdb::Options tuning;
    auto open = [&](uint64_t id) { return error_of([&] { ScriptStore(local.directory(id), tuning); }); };
    EXPECT_EQ(open(1).code, RAFTYARD_IN_USE);

    ScriptStore(local.directory(3)).put({}, {{"", "2"}});
    EXPECT_PRED2(contains, open(3).what(), "layout version 2");

    tuning.create_if_missing = true;
    fs::create_directory(local.directory(4));
    for (int round = 0; round < 2; ++round) {
        rocks::detail::OpenedDatabase unrelated{};
        ASSERT_TRUE(rocksdb::DB::Open(tuning, local.directory(4) + "/db", &unrelated).ok());
        ASSERT_TRUE(std::unique_ptr<rocksdb::DB>(std::move(unrelated))->Put({}, "key", "value").ok());
        EXPECT_EQ(open(4).code, RAFTYARD_WRONG_DATA);
    }

    std::map<std::string, rocksdb::Options> unsafe;
    unsafe["comparator"].comparator = rocksdb::ReverseBytewiseComparator();
    unsafe["enable_blob_files"].enable_blob_files = true;
    unsafe["env"].env = nullptr;
    unsafe["memtable_insert_with_hint_prefix_extractor"].memtable_insert_with_hint_prefix_extractor.reset(
        rocksdb::NewFixedPrefixTransform(2));
    unsafe["table_factory"].table_factory.reset(rocksdb::NewPlainTableFactory());
    unsafe["wal_dir"].wal_dir = local.directory(6);
    for (const auto &[name, changed] : unsafe) {
        tuning = changed;
        EXPECT_PRED2(contains, open(5).what(), "option " + name);
    }
}

TEST_F(RocksStore, ADatabaseThatIsLockedDuringTheStartIsInUse) {
    // Grants the lock only to the check that precedes RocksDB's recovery.
    struct ContendedFiles : rocksdb::FileSystemWrapper {
        using FileSystemWrapper::FileSystemWrapper;
        const char *Name() const override { return "ContendedFiles"; }

        rocksdb::IOStatus LockFile(const std::string &path, const rocksdb::IOOptions &options, rocksdb::FileLock **lock,
                                   rocksdb::IODebugContext *debug) override {
            if (++attempts > 1) return rocksdb::IOStatus::IOError("another process was faster");
            return target()->LockFile(path, options, lock, debug);
        }

        int attempts = 0;
    };

    auto env = rocksdb::NewCompositeEnv(std::make_shared<ContendedFiles>(rocksdb::FileSystem::Default()));
    rocksdb::Options tuning;
    tuning.env = env.get();

    EXPECT_EQ(error_of([&] { ScriptStore(local.directory(3), tuning); }).code, RAFTYARD_IN_USE);
}

} // namespace
