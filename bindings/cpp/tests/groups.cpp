// Queues, and nodes with an `Engine` or a `Store`.
#include "support.hpp"

#include <poll.h>
#include <raftyard/conformance.hpp>

#include <algorithm>

namespace {

// The storage of one node, in which each group keeps its last command. A test can make any callback throw.
struct Registers : Store {
    std::unique_lock<std::mutex> enter(const std::string &callback) {
        std::unique_lock lock(mutex);
        ++calls[callback];
        if (callback == failing) throw std::runtime_error("a planted failure in " + callback);
        return lock;
    }
    void fail_in(const std::string &callback) {
        std::lock_guard lock(mutex);
        failing = callback;
    }
    bool has_seen(const std::string &callback) {
        std::lock_guard lock(mutex);
        return calls[callback] > 0;
    }

    void write(uint64_t group, Commands commands, Position position) {
        auto lock = enter("apply");
        for (Command command : commands) {
            if (command.data == "throw a number") throw 42;
            values[group] = command.data;
            command.respond(values[group] + "@" + std::to_string(command.position.index));
        }
        positions[group] = position;
    }

    Position open(uint64_t group) override { return enter("open"), positions[group]; }
    void apply(GroupBatches batches) override {
        for (GroupBatch batch : batches) {
            if (batch.membership) enter("membership " + std::string(view(batch.membership->context)));
            auto fails = [](Command command) { return command.data == "fail"; };
            if (std::any_of(batch.commands.begin(), batch.commands.end(), fails)) batch.fail("only this group");
            else write(batch.group, batch.commands, batch.position);
        }
    }
    void sync() override { enter("sync"); }
    void destroy(uint64_t group) override { enter("destroy"), values.erase(group), positions.erase(group); }
    std::optional<std::string> read(uint64_t group, std::string_view query) override {
        return enter("read"), values[group] + std::string(query);
    }
    std::unique_ptr<Source> snapshot(uint64_t id) override { return enter("snapshot"), string_source(values[id]); }
    std::unique_ptr<Source> checksum(uint64_t id) override { return enter("checksum"), string_source(values[id]); }
    std::unique_ptr<Sink> restore(uint64_t group, std::string_view) override {
        enter("restore");
        return string_sink([this, group](std::string value, const Install &install) {
            auto lock = enter("finish");
            values[group] = std::move(value);
            positions[group] = install.position;
        });
    }
    void on_leader_change(uint64_t, uint64_t) override { enter("on_leader_change"); }

    std::mutex mutex;
    std::map<std::string, int> calls;
    std::string failing;
    std::map<uint64_t, std::string> values;
    std::map<uint64_t, Position> positions;
};

struct RegisterEngine : Engine {
    RegisterEngine(Registers &registers, uint64_t id) : all(registers), group(id) { all.enter("open"); }

    void apply(Commands commands) override { all.write(group, commands, commands.back().position); }
    std::optional<Position> durable() override { return all.enter("durable"), all.positions[group]; }
    std::optional<std::string> read(std::string_view query) override { return all.read(group, query); }
    std::unique_ptr<Source> snapshot() override { return all.snapshot(group); }
    std::unique_ptr<Source> checksum() override { return all.checksum(group); }
    std::unique_ptr<Sink> restore() override { return all.restore(group, ""); }
    void destroy() override { all.destroy(group); }
    void apply_membership(const Membership &now) override { all.enter("membership " + std::string(view(now.context))); }
    void on_leader_change(uint64_t leader, uint64_t) override { all.on_leader_change(group, leader); }
    void on_fatal(std::string_view) override { all.enter("on_fatal"); }

    Registers &all;
    uint64_t group;
};

struct Groups : Fixture, testing::WithParamInterface<std::string> {
    bool has_engines() const { return GetParam() == "Engine"; }

    Node open(uint64_t id, const std::shared_ptr<Registers> &storage) {
        Options settings = options(id);
        settings.set("peers", local.list(2)).set_group(0, "compact_by_hand", "true");
        if (!has_engines()) return {settings, storage};
        return {settings, [storage](uint64_t number) { return std::make_unique<RegisterEngine>(*storage, number); }};
    }

    Group create(uint64_t id) {
        eventually([&] { return node.group(id).create_or_join({1}).ok() && node.group(id).propose("first").ok(); });
        return node.group(id);
    }

    static void wait_for_failure(Group failed, const std::string &reason) {
        eventually([&] { return contains(failed.status()->groups[0]->failure, reason); });
    }

    const std::vector<Member> only_node_1{{1, 0, RAFTYARD_MEMBER_VOTER}};
    std::shared_ptr<Registers> registers = std::make_shared<Registers>();
    Node node = open(1, registers);
    Group group = create(1);
};

INSTANTIATE_TEST_SUITE_P(, Groups, testing::Values("Engine", "Store"), [](auto &test) { return test.param; });

TEST(ConformanceKit, ChecksStoresAndEngines) {
    for (bool has_engines : {false, true}) {
        std::map<std::string, std::shared_ptr<Registers>> disks;
        conformance::Fixture fixture;
        fixture.key = [](uint64_t) { return "unused"; };
        fixture.open = [&](const std::string &directory) -> conformance::Storage {
            auto disk = disks.emplace(directory, std::make_shared<Registers>()).first->second;
            if (!has_engines) return disk;
            return [disk](uint64_t group) { return std::make_unique<RegisterEngine>(*disk, group); };
        };
        auto problem = [&] { return std::string(error_of([&] { fixture.check(1); }).what()); };

        EXPECT_PRED2(contains, fixture.check(1), "skipped: power failures");

        fixture.lose_power = [&](const std::string &directory) { disks.erase(directory); };
        EXPECT_PRED2(contains, problem(), "broken rule: 3.");

        fixture.command = [](std::string_view, uint64_t) { return "throw a number"; };
        EXPECT_PRED2(contains, problem(), "broken rule: 7.");

        fixture.query = [](std::string_view) -> std::string { throw std::runtime_error("no query"); };
        EXPECT_PRED2(contains, problem(), "no query");
    }
}

TEST_P(Groups, EachHandlerReceivesTheResponseToItsCommand) {
    Group groups[] = {group, create(2)};
    Queue queue;
    for (int number = 0; number < 200; ++number) {
        std::string command = std::to_string(number) + '\0';
        groups[number % 2].propose(command, queue.then([command](const Result &result) {
            EXPECT_EQ(result.data(), command + "@" + std::to_string(result->index));
        }));
    }
    for (size_t done = 0; done < 200;) done += queue.poll();
    uint64_t index = group.propose("last")->index;
    EXPECT_EQ(group.read(RAFTYARD_READ_INDEX, "?").data(), "last?");
    EXPECT_EQ(group.read_stale(1h, "!").data(), "last!");
    EXPECT_GE(group.read_barrier(RAFTYARD_READ_INDEX)->index, index);
    EXPECT_EQ(view(group.entries(index, index, 1024)->entries[0]->command), "last");
    EXPECT_EQ(node.statuses()->count, 2U);
    EXPECT_EQ(error_of([&] { node.group(3).propose(""); }).code, RAFTYARD_NO_SUCH_GROUP);
}

TEST_P(Groups, ANewMemberCatchesUpFromASnapshot) {
    std::string value(300'000, 'v');
    uint64_t index = group.propose(value)->index;
    eventually([&] { return group.compact(index).ok() && group.first_index()->index > index; });
    eventually([&] { return group.last_position()->index >= index; });
    auto copy = std::make_shared<Registers>();
    Node second = open(2, copy);
    Group learner = second.group(1);
    learner.join(2);
    EXPECT_EQ(error_of([&] { group.change({{RAFTYARD_CHANGE_ADD_LEARNER, 2, 2}}, "", 99); }).code, RAFTYARD_CONFLICT);
    group.change({{RAFTYARD_CHANGE_ADD_LEARNER, 2, 2}}, "context");
    eventually([&] { return copy->read(1, "") == value && registers->has_seen("membership context"); });
    EXPECT_TRUE(copy->has_seen("finish"));

    eventually([&] { return learner.propose_on(0, "forwarded").ok(); });
    eventually([&] { return learner.read_on(0, RAFTYARD_READ_INDEX, "").data() == "forwarded"; });
    eventually([&] {
        Error error = error_of([&] { learner.propose(""); });
        return error.code == RAFTYARD_NOT_LEADER && error.leader == 1 && error.is_retryable;
    });
    eventually([&] {
        Result result = group.verify(10s);
        return result->comparison->differing_count + result->comparison->unverified_count == 0;
    });

    Queue queue;
    std::string response;
    node.subscribe_calls(queue.then([&](const Result &call) { node.respond(call->number, call.data() + " pong"); }));
    eventually([&] {
        bool is_done = false;
        second.call(1, "ping", 10s, queue.then([&](auto &result) { is_done = true, response = result.data(); }));
        while (!is_done) queue.poll();
        return response == "ping pong";
    });
}

TEST_P(Groups, AnExceptionStopsTheReplicaUntilItIsRestarted) {
    Group healthy = create(2);
    registers->fail_in("apply");
    EXPECT_TRUE(error_of([&] { group.propose("second"); }).is_outcome_unknown);
    wait_for_failure(group, "a planted failure in apply");
    if (has_engines()) eventually([&] { return registers->has_seen("on_fatal"); });

    registers->fail_in("open");
    eventually([&] { return error_of([&] { group.restart(); }).code == RAFTYARD_NOT_REOPENED; });
    wait_for_failure(group, "a planted failure in open");

    registers->fail_in("on_leader_change");
    eventually([&] { return group.restart().ok(); });
    eventually([&] { return group.read(RAFTYARD_READ_INDEX, "").data() == "second"; });

    EXPECT_THROW(group.propose(has_engines() ? "throw a number" : "fail"), Error);
    wait_for_failure(group, has_engines() ? "not a std::exception" : "only this group");
    EXPECT_TRUE(healthy.propose("still running").ok());
}

TEST_P(Groups, AnExceptionDuringASnapshotFailsTheRequest) {
    std::string path = local.directory(1) + "/export";
    group.export_to(path);
    node.group(2).import_from(only_node_1, 0, path);
    EXPECT_EQ(registers->read(2, ""), "first");
    eventually([&] { return node.group(2).remove(true).ok(); });
    eventually([&] { return registers->read(2, "") == ""; });

    uint64_t id = 3;
    for (auto *callback : {"restore", "finish"}) {
        registers->fail_in(callback);
        EXPECT_THROW(node.group(id++).import_from(only_node_1, 0, path), Error) << callback;
    }
    registers->fail_in("snapshot");
    EXPECT_THROW(group.export_to(path + "2"), Error);
}

TEST_P(Groups, ARequestEndsAtItsDeadlineOrWhenItIsCancelled) {
    Canceller canceller;
    EXPECT_TRUE(group.propose("kept", RequestLimits(std::chrono::hours::max(), canceller)).ok());

    Queue queue;
    std::vector<raftyard_code> codes;
    auto record = [&](const Result &result) { codes.push_back(result->code); };
    {
        std::lock_guard stall(registers->mutex);
        EXPECT_EQ(error_of([&] { group.read(RAFTYARD_READ_INDEX, "", RequestLimits(5ms)); }).code, RAFTYARD_TIMED_OUT);

        group.propose("kept", RequestLimits(canceller).with(queue.then(record)));
        group.read(RAFTYARD_READ_INDEX, "", RequestLimits(5ms).with(queue.then(record)));
        queue.poll();
        canceller.cancel();
        queue.poll();
    }
    EXPECT_EQ(codes, (std::vector<raftyard_code>{RAFTYARD_TIMED_OUT, RAFTYARD_INTERRUPTED}));

    Error expired = error_of([&] { group.propose("late", RequestLimits(0s)); });
    Error cancelled = error_of([&] { group.propose("late", RequestLimits(canceller)); });
    EXPECT_EQ(expired.code, RAFTYARD_TIMED_OUT);
    EXPECT_EQ(cancelled.code, RAFTYARD_INTERRUPTED);
    EXPECT_FALSE(expired.is_outcome_unknown || cancelled.is_outcome_unknown);
    EXPECT_EQ(group.read(RAFTYARD_READ_INDEX, "").data(), "kept");
}

using Arguments = Fixture;

TEST_F(Arguments, InvalidValuesAreRejectedAndTheStorageIsReleased) {
    EXPECT_PRED2(contains, error_of([&] { options(1).set("colour", "red"); }).what(), "colour");
    EXPECT_EQ(error_of([&] { Options(1, std::string("a\0b", 3)); }).code, RAFTYARD_INVALID_ARGUMENT);
    EXPECT_EQ(error_of([&] { Cluster(options(1), nullptr); }).code, RAFTYARD_INVALID_ARGUMENT);
    EXPECT_EQ(error_of([&] { Node(options(1), EngineFactory()); }).code, RAFTYARD_INVALID_ARGUMENT);
    auto store = std::make_shared<Registers>();
    EXPECT_EQ(error_of([&] { Node(options(1).set("heartbeat_interval", "9m"), store); }).code, RAFTYARD_INVALID_OPTION);
    EXPECT_EQ(store.use_count(), 1);
}

TEST(Queues, AnExceptionFromAHandlerLosesNoOtherResult) {
    Queue queue;
    auto calls = std::make_shared<int>(0);
    queue.post([&](auto &) { queue.poll(0); });
    queue.post([calls](auto &) { ++*calls; });
    pollfd descriptor{queue.fd(), POLLIN, 0};
    EXPECT_EQ(poll(&descriptor, 1, 0), 1);
    EXPECT_PRED2(contains, error_of([&] { queue.poll(); }).what(), "already being polled");
    EXPECT_EQ(queue.poll(0), 1U);
    EXPECT_EQ(queue.poll(0), 0U);
    Queue().post([calls](auto &) { ++*calls; });
    EXPECT_EQ(*calls, 1);
    EXPECT_EQ(calls.use_count(), 1);
}

} // namespace
