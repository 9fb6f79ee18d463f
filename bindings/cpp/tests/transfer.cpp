// The snapshots of the RocksDB store: their stream, their files, and their effect on the receiver's other writes.
#include "damage.hpp"

#include <rocksdb/env_encryption.h>
#include <rocksdb/perf_context.h>

#include <sys/resource.h>

#include <future>

namespace {

// The store fsyncs its log during writes. RocksDB's filesystem in memory allows that, but does not declare it.
struct ConcurrentSyncs : rocksdb::FileSystemWrapper {
    struct File : rocksdb::FSWritableFileOwnerWrapper {
        using FSWritableFileOwnerWrapper::FSWritableFileOwnerWrapper;
        bool IsSyncThreadSafe() const override { return true; }
    };

    using FileSystemWrapper::FileSystemWrapper;
    const char *Name() const override { return "ConcurrentSyncs"; }

    IOStatus NewWritableFile(const std::string &path, const rocksdb::FileOptions &options, FilePointer *file,
                             IODebugContext *debug) override {
        IOStatus status = target()->NewWritableFile(path, options, file, debug);
        if (status.ok()) *file = std::make_unique<File>(std::move(*file));
        return status;
    }
};

// Occupies RocksDB's only thread for compactions, as a long compaction does.
struct BusyCompactions {
    BusyCompactions() {
        using Future = std::future<void>;
        auto wait = [](void *future) { std::unique_ptr<Future>(static_cast<Future *>(future))->wait(); };
        rocksdb::Env::Default()->Schedule(wait, new Future(lifetime.get_future()));
    }

    std::promise<void> lifetime;
};

struct Transfer : Fixture {
    // The cipher is not secure, but it changes every byte.
    struct Cipher : rocksdb::BlockCipher {
        const char *Name() const override { return "Cipher"; }
        size_t BlockSize() override { return 32; }
        rocksdb::Status Encrypt(char *block) override {
            std::memset(block, 0xa5, BlockSize());
            return {};
        }
        rocksdb::Status Decrypt(char *) override { return rocksdb::Status::NotSupported(); }
    };

    void encrypt() {
        auto provider = rocksdb::EncryptionProvider::NewCTRProvider(std::make_shared<Cipher>());
        env.reset(rocksdb::NewEncryptedEnv(rocksdb::Env::Default(), provider));
        tuning.env = env.get();
        tuning.compression = rocksdb::kNoCompression;
    }

    static std::string bytes_on_disk(const fs::path &path) {
        std::ostringstream all;
        all << std::ifstream(path).rdbuf();
        return all.str();
    }

    void expect_no_plaintext(uint64_t id) const {
        for (const auto &file : files_named(local.directory(id), "")) {
            for (auto *text : {"secret", "RocksDB"}) EXPECT_FALSE(contains(bytes_on_disk(file), text)) << file;
        }
    }

    const Pairs large{{"secret key", "secret value" + incompressible(LARGE_SNAPSHOT_BYTES)}};
    std::unique_ptr<rocksdb::Env> env;
    rocksdb::Options tuning = small_memtables();
};

TEST_F(Transfer, AnEncryptedStoreWritesNoPlaintextAndReopensAfterAnInstallation) {
    encrypt();
    tuning.disable_auto_compactions = true;
    ScriptStore sender(local.directory(1), tuning);
    sender.put(large);

    // The first log stays in use, because the records are not flushed.
    std::optional<ScriptStore> receiver(std::in_place, local.directory(2), tuning);
    receiver->put({{"a", "secret"}}, {{"r", "1"}});
    ASSERT_TRUE(receiver->db().Flush({}).ok());

    Range range{"secret", {}};
    auto source = sender.snapshot(range);
    auto sink = receiver->restore(range);
    sink->write(std::get<std::string>(source->next(1)));
    expect_no_plaintext(1);
    sink->write(stream_of(*source));
    expect_no_plaintext(2);
    receiver->finish(std::move(sink), range);
    receiver->put({{"b", "secret"}});

    Pairs expected = large;
    expected.insert({{"#r", "1"}, {"a", "secret"}, {"b", "secret"}});
    receiver.emplace(local.directory(2), tuning);
    EXPECT_TRUE(receiver->content() == expected);
    expect_no_plaintext(2);
}

TEST_F(Transfer, AStoreInMemoryCreatesNoFileOnTheDisk) {
    std::unique_ptr<rocksdb::Env> memory(rocksdb::NewMemEnv(rocksdb::Env::Default()));
    env = rocksdb::NewCompositeEnv(std::make_shared<ConcurrentSyncs>(memory->GetFileSystem()));
    tuning.env = env.get();
    ScriptStore sender(local.directory(1), tuning);
    ScriptStore receiver(local.directory(2), tuning);

    sender.put(large);
    receiver.install(*sender.snapshot({}), {}, {});
    EXPECT_TRUE(receiver.content() == large);
    EXPECT_FALSE(receiver.space());
    EXPECT_FALSE(fs::exists(local.directory(1)) || fs::exists(local.directory(2)));
}

TEST_F(Transfer, TwoSnapshotsAtATimeKeepTheirTablesOffTheDisk) {
    ScriptStore sender(local.directory(1));
    ScriptStore receiver(local.directory(2));
    sender.put(large);

    std::vector<std::unique_ptr<Source>> sources;
    std::string header;
    auto start_and_count_files = [&] {
        header = std::get<std::string>(sources.emplace_back(sender.snapshot({}))->next(1));
        return files_named(local.directory(1) + "/outgoing-snapshots", ".sst").size();
    };

    // A backup also opens snapshots that it never reads.
    auto unread = sender.snapshot({});
    EXPECT_EQ(start_and_count_files(), 0U);
    EXPECT_EQ(start_and_count_files(), 0U);
    EXPECT_EQ(start_and_count_files(), 1U);

    receiver.install(*string_source(header + stream_of(*sources.back())), {}, {});
    EXPECT_TRUE(receiver.content() == large);

    sources.front().reset();
    EXPECT_EQ(start_and_count_files(), 0U);
}

TEST_F(Transfer, AReceivedTableLeavesThePageCache) {
    ScriptStore sender(local.directory(1));
    ScriptStore receiver(local.directory(2));
    sender.put(large);

    auto sink = receiver.restore({});
    sink->write(stream_of(*sender.snapshot({})));
    auto tables = files_named(local.directory(2), ".sst");
    ASSERT_EQ(tables.size(), 1U);

    auto blocks_read = [] {
        rusage usage{};
        getrusage(RUSAGE_THREAD, &usage);
        return static_cast<size_t>(usage.ru_inblock);
    };
    size_t before = blocks_read();
    size_t table_bytes = bytes_on_disk(tables.front()).size();
    EXPECT_GT((blocks_read() - before) * 512, table_bytes / 2);
}

TEST_F(Transfer, TheEncryptedStreamOfAnEarlierReleaseIsAccepted) {
    encrypt();
    ScriptStore receiver(local.directory(1), tuning);
    std::string directory = local.directory(1) + "/";

    rocks::detail::TableWriter table(tuning, directory + "0.sst");
    ASSERT_TRUE(table.Put("da", "secret").ok() && table.DeleteRange("d", "e").ok() && table.Finish().ok());
    ASSERT_TRUE(WriteStringToFile(env.get(), "1:11:d1:e1:1", directory + "summary").ok());
    // The file starts with a random counter, which can look like the start of a summary. This cipher ignores it.
    std::fstream(directory + "summary") << "1:";

    std::string stream;
    for (auto *name : {"0.sst", "summary"}) {
        std::string content = bytes_on_disk(directory + name);
        stream += rocks::detail::file_header(name, content.size()) + content;
    }
    receiver.install(*string_source(stream), {}, {});
    EXPECT_EQ(receiver.content(), (Pairs{{"a", "secret"}}));
}

TEST_F(Transfer, TheStreamOfAnEncryptedStoreHasNoPlaintext) {
    encrypt();
    ScriptStore sender(local.directory(1), tuning);
    ScriptStore without_key(local.directory(2));
    sender.put(large);

    Range range{"secret", {}};
    std::string stream = stream_of(*sender.snapshot(range));
    EXPECT_FALSE(contains(stream, "secret"));
    EXPECT_OUTCOME(without_key.install(*string_source(stream), range, range), "plain");
}

TEST_F(Transfer, AStoreThatDecryptsItsSnapshotsNeedsNoSharedKey) {
    struct Decrypting : ScriptStore {
        using ScriptStore::ScriptStore;
        bool decrypts_snapshots() const override { return true; }
    };

    encrypt();
    Decrypting sender(local.directory(1), tuning);
    sender.put(large);

    for (uint64_t id : {2U, 3U}) {
        ScriptStore receiver(local.directory(id), id == 2 ? tuning : small_memtables());
        receiver.install(*sender.snapshot({}), {}, {});
        EXPECT_TRUE(receiver.content() == large);
    }
    expect_no_plaintext(2);
}

TEST_F(Transfer, OnlyACompleteStreamIsInstalledWhateverItsChunksAre) {
    fs::create_directories(local.directory(2) + "/incoming-snapshots/incoming-0/files");
    ScriptStore sender(local.directory(1));
    ScriptStore receiver(local.directory(2));
    sender.put({{"a", "1"}});
    std::string stream = stream_of(*sender.snapshot({}));

    for (const auto &invalid : {stream.substr(0, 1), stream.substr(0, 100), stream.substr(0, stream.size() - 1),
                                stream + "x", rocks::detail::file_header("../x", 1) + "x" + stream}) {
        EXPECT_EQ(error_of([&] { receiver.install(*string_source(invalid), {}, {}); }).code, RAFTYARD_WRONG_DATA);
    }
    EXPECT_FALSE(receiver.has_data({}));

    auto sink = receiver.restore({});
    for (char byte : stream) sink->write({&byte, 1});
    receiver.finish(std::move(sink), {});
    EXPECT_EQ(receiver.content(), sender.content());
    EXPECT_TRUE(fs::is_empty(local.directory(2) + "/incoming-snapshots"));
}

TEST_F(Transfer, SnapshotsNeverStallTheWritesWhileCompactionsAreBehind) {
    tuning.level0_slowdown_writes_trigger = 8;
    ScriptStore sender(local.directory(1));
    ScriptStore receiver(local.directory(2), tuning);
    std::optional<BusyCompactions> busy(std::in_place);

    auto install = [&] {
        receiver.put({{"a", "old"}}, {{"r", "old"}});
        return error_of([&] { receiver.install(*sender.snapshot({}), {}, {}, {{"r", "new"}}); }).code == RAFTYARD_OK;
    };

    // Large snapshots are postponed.
    sender.put(large);
    for (int count = 0; install(); ++count) ASSERT_LT(count, 4);

    sender.clear({});
    sender.put({{"b", "small"}});
    for (int count = 0; count < 10; ++count) ASSERT_TRUE(install());
    EXPECT_EQ(receiver.content(), (Pairs{{"#r", "new"}, {"b", "small"}}));
    EXPECT_LT(table_paths(receiver.db()).size(), 8U);

    busy.reset();
    sender.put(large);
    eventually(install);
}

TEST_F(Transfer, TheFinalStepNeitherReadsTheTablesNorFlushesEarlierWrites) {
    ScriptStore sender(local.directory(1));
    ScriptStore receiver(local.directory(2));
    std::string value = incompressible(10'000);
    for (int number = 0; number < 400; ++number) {
        for (auto *store : {&sender, &receiver}) store->put({{std::to_string(number), value}});
    }

    auto sink = receiver.restore({});
    sink->write(stream_of(*sender.snapshot({})));
    EXPECT_LT(rocks::detail::memtable_bytes(receiver.db(), receiver.db().DefaultColumnFamily()), 100'000U);

    rocksdb::get_perf_context()->Reset();
    receiver.finish(std::move(sink), {});
    EXPECT_LT(rocksdb::get_perf_context()->block_read_byte, 400'000U);
}

} // namespace
