// Nodes of a `Cluster` on the RocksDB store.
#include "script_store.hpp"

#include <format>
#include <fstream>
#include <future>
#include <thread>

namespace {

struct KeyValueStore : rocks::Store {
    explicit KeyValueStore(const std::string &directory) : Store(directory, put, get) {}

    // Responds with the previous value.
    static std::string put(const Request &command, rocks::Transaction &transaction) {
        std::string previous = transaction.get(command.key).value_or("");
        transaction.put(command.key, command.data == "large" ? std::string(1 << 20, 'v') : command.data);
        if (command.data == "throw") throw std::runtime_error("a planted failure");
        if (command.data == "exhaust") throw std::bad_alloc();
        return previous;
    }
    static std::string get(const Request &query, const rocks::View &view) {
        if (query.data == "thread") return std::format("{}", std::this_thread::get_id());
        if (query.data == "typo") throw StoreError(StoreErrorKind::bad_query, "a typo");
        if (query.data == "rot") throw StoreError(StoreErrorKind::corrupt, "a rotten block");
        if (query.data == "plain") throw Error(RAFTYARD_CORRUPT, "from another cluster");
        return view.get(query.data.empty() ? query.key : query.data).value_or("");
    }
    bool is_short_query(std::string_view key, std::string_view) const noexcept override { return key == "short"; }
    void on_event(const PartitionEvent &event) override {
        if (event.kind != RAFTYARD_PARTITION_SPLIT) return;
        has_split = true;
        throw std::runtime_error("a planted failure");
    }

    std::atomic<bool> has_split{false};
};

struct Clusters : Fixture {
    // Without a member to join, the node is a cluster of its own.
    Cluster open(uint64_t id, uint64_t member = 0) {
        Options settings = options(id);
        if (member != 0) settings.set("join", local.address(member));
        else settings.set("initial_nodes", std::to_string(id) + "=" + local.address(id));
        settings.set("request_timeout", "2m").set("policy_interval", "200ms").set("application_version", "7");
        // A new node must receive replicas even if this host's disk is nearly full.
        settings.set("fill_percent_max", "100");
        auto opened = std::make_shared<KeyValueStore>(local.directory(id) + "/data");
        store = opened;
        return {settings, opened};
    }

    // Also waits until the cluster has its identity and its final versions.
    Cluster open_ready(uint64_t id) {
        Cluster cluster = open(id);
        eventually([&] { return cluster.status()->cluster->format >= 4; });
        eventually([&] { return cluster.application_version()->number == 7; });
        return cluster;
    }

    static void split(const Cluster &cluster, const char *key) {
        eventually([&] { return error_of([&] { cluster.split(key); }).code == RAFTYARD_EXISTS; });
    }

    std::weak_ptr<KeyValueStore> store;
};

TEST_F(Clusters, DataAndPartitionsSurviveARestart) {
    Cluster cluster = open(1);
    cluster.propose_exactly_once("x", "1");
    eventually([&] { return cluster.application_version()->number == 7; });
    cluster.set_option("session_timeout", "60m");
    for (int attempt = 0; attempt < 2; ++attempt) EXPECT_EQ(cluster.propose_with_id("id", "x", "2").data(), "1");
    split(cluster, "m");
    eventually([&] { return store.lock()->has_split.load(); });
    cluster.shutdown();
    EXPECT_TRUE(store.expired());
    EXPECT_EQ(error_of([&] { cluster.read("x", ""); }).code, RAFTYARD_STOPPED);

    cluster = open(1);
    EXPECT_EQ(cluster.read("x", "").data(), "2");
    EXPECT_EQ(view(cluster.route("x")->partitions[0]->range).start, "m");
    EXPECT_PRED2(contains, cluster.metrics().data(), "raftyard_");
    EXPECT_EQ(cluster.http("GET", "/metrics")->number, 200U);
    EXPECT_EQ(cluster.http("GET", "/livez")->number, 200U);
    eventually([&] { return cluster.http("GET", "/readyz")->number == 200U; });
    // The status has the store's `space`.
    eventually([&] { return contains(cluster.command("status").data(), "iB of "); });
}

TEST_F(Clusters, AnExceptionFailsOnlyItsRequest) {
    Cluster cluster = open_ready(1);
    split(cluster, "m");
    EXPECT_PRED2(contains, error_of([&] { cluster.read("a", "x"); }).what(), "beyond its partition");
    EXPECT_EQ(cluster.read("a", "b").data(), "");

    Error error = error_of([&] { cluster.propose_exactly_once("a", "throw"); });
    EXPECT_EQ(error.code, RAFTYARD_COMMAND_FAILED);
    EXPECT_FALSE(error.is_outcome_unknown);
    EXPECT_PRED2(contains, error.what(), "a planted failure");
    EXPECT_EQ(cluster.propose_exactly_once("a", "next").data(), "");
}

TEST_F(Clusters, OnlyAShortQueryRunsOnTheCallersThread) {
    Cluster cluster = open_ready(1);
    cluster.propose_exactly_once("short", "value");
    std::string own = std::format("{}", std::this_thread::get_id());

    EXPECT_EQ(cluster.read("short", "").data(), "value");
    eventually([&] { return cluster.read("short", "thread").data() == own; });
    EXPECT_NE(cluster.read("long", "thread").data(), own);
}

TEST_F(Clusters, AFailedAllocationStopsTheReplica) {
    Cluster cluster = open_ready(1);

    Queue queue;
    std::string failure;
    cluster.subscribe_events(queue.then([&](const Result &item) {
        if (item.ok() && item->event->kind == RAFTYARD_EVENT_GROUP_FAILED) failure += item->event->text;
    }));
    cluster.propose("a", "exhaust", queue.then([](const Result &result) { EXPECT_FALSE(result.ok()); }));
    eventually([&] { return queue.poll(0), contains(failure, "bad_alloc"); });
}

TEST_F(Clusters, OnlyAStoreErrorReportsTheKindOfAFailure) {
    Cluster cluster = open(1);
    EXPECT_EQ(error_of([&] { cluster.read("a", "typo"); }).code, RAFTYARD_INVALID_ARGUMENT);
    EXPECT_EQ(error_of([&] { cluster.read("a", "plain"); }).code, RAFTYARD_MACHINE_FAILED);

    auto read_rotten = [&] { cluster.read("a", "rot", RequestLimits(300ms)); };
    eventually([&] { return error_of(read_rotten).code == RAFTYARD_CORRUPT; });
    eventually([&] { return cluster.status()->cluster->partitions[0]->has_no_sound_copy; });
    eventually([&] { return cluster.trust_replica("a", 1).ok(); });
    eventually([&] { return cluster.read("a", "").ok(); });
}

TEST_F(Clusters, APartitionOfSeveralTablesReachesANewNodeAndABackup) {
    Cluster first = open(1, 1);
    first.create("1=" + local.address(1));
    split(first, "a");
    for (int number = 10; number < 45; ++number) first.propose_exactly_once("k" + std::to_string(number), "large");
    std::string backup = local.directory(1) + "/backup";
    first.backup(backup);
    EXPECT_EQ(first.jobs()->count, 0U);
    EXPECT_EQ(first.cancel_backup(1)->number, 0U);

    Cluster second = open(2, 1);
    first.add_node(2, local.address(2));
    eventually([&] { return store.lock()->has_data({"k44", {}}); });
    eventually([&] {
        Result result = second.verify("k");
        EXPECT_EQ(result->comparison->differing_count, 0U);
        return result->comparison->unverified_count == 0;
    });
    ASSERT_TRUE(store.lock()->db().Put({}, "dk44", "diverged").ok());
    eventually([&] { return second.verify("k")->comparison->differing_count > 0; });

    Cluster restored = open(3);
    eventually([&] { return restored.restore(backup).ok(); });
    for (auto *key : {"k10", "k44"}) EXPECT_EQ(restored.read(key, "").data().size(), 1U << 20);
}

TEST_F(Clusters, ARecoveryRejectsAnUnknownNode) {
    Cluster cluster = open_ready(1);

    EXPECT_EQ(error_of([&] { cluster.plan_recovery({2}); }).code, RAFTYARD_UNKNOWN_NODE);
    EXPECT_EQ(error_of([&] { cluster.recover_partitions({2}); }).code, RAFTYARD_UNKNOWN_NODE);
}

TEST_F(Clusters, ABackupIsStreamedIntoAnotherCluster) {
    Cluster first = open_ready(1);
    first.propose_exactly_once("x", "large");

    auto fail = [](std::string_view) { throw std::runtime_error("the upload has failed"); };
    EXPECT_PRED2(contains, error_of([&] { first.backup_to(fail, RequestLimits(2min)); }).what(), "the upload has");

    std::string copy;
    Result written = first.backup_to([&](std::string_view chunk) { copy += chunk; });
    std::string path = local.directory(1) + "/backup";
    std::ofstream(path) << copy;
    EXPECT_EQ(check_backup(path)->backup->bytes, written->backup->bytes);

    Cluster restored = open_ready(2);
    Queue queue;
    auto read_copy = [copy](uint64_t offset, size_t bytes_max) { return copy.substr(offset, bytes_max); };
    restored.restore_from(read_copy, queue.then(&Result::check));
    queue.poll();
    EXPECT_EQ(restored.read("x", "").data().size(), 1U << 20);
}

TEST_F(Clusters, TheStatusShowsTheEffectsOfMaintenanceCalls) {
    Cluster cluster = open_ready(1);
    split(cluster, "m");
    eventually([&] { return cluster.status()->cluster->partition_count == 2; });

    cluster.keep_boundaries({"m"}, true);
    cluster.pause_balancing(true);
    cluster.set_replicas(2);
    cluster.set_maintenance(1, true);
    EXPECT_EQ(error_of([&] { cluster.may_stop(1); }).code, RAFTYARD_CONFLICT);
    EXPECT_EQ(error_of([&] { cluster.replace_node(2, 3); }).code, RAFTYARD_UNKNOWN_NODE);
    EXPECT_EQ(error_of([&] { cluster.set_node_address(2, local.address(2)); }).code, RAFTYARD_UNKNOWN_NODE);

    Result status = cluster.status();
    EXPECT_TRUE(status->cluster->partitions[1]->is_kept);
    EXPECT_TRUE(status->cluster->is_balancing_paused);
    EXPECT_TRUE(status->cluster->nodes[0]->is_in_maintenance);
    EXPECT_EQ(status->cluster->replicas, 2U);
    EXPECT_EQ(status->cluster->settings->fill_percent_max, 100U);
}

TEST_F(Clusters, ANodeThatWaitsForItsIdServesProbesUntilItsShutdown) {
    Options settings(0, local.directory(1) + "/log");
    settings.set("listen", local.address(1)).set("join", local.address(2));
    settings.set("pin", "false").set("segment_bytes", "8MiB");
    Cluster cluster(settings, std::make_shared<KeyValueStore>(local.directory(1) + "/data"));
    auto wait = std::async(std::launch::async, [&] { return error_of([&] { cluster.wait_for_id(); }).code; });

    EXPECT_EQ(cluster.http("GET", "/livez")->number, 200U);
    EXPECT_EQ(cluster.http("GET", "/readyz")->number, 503U);
    cluster.shutdown();
    EXPECT_EQ(wait.get(), RAFTYARD_STOPPED);
}

TEST_F(Clusters, ANodeOutsideOfAClusterReportsThatAsAProblem) {
    Result status = open(1, 2).last_known_status();

    ASSERT_EQ(status->cluster->problem_count, 1U);
    EXPECT_STREQ(status->cluster->problems[0]->kind, "not_member");
    EXPECT_FALSE(status->cluster->catalog->is_reachable);
}

} // namespace
