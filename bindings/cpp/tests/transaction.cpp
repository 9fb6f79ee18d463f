// Range deletions, scans, units and failing commands of the RocksDB store.
#include "script_store.hpp"

namespace {

struct Ranges : Fixture {
    std::string random_key() { return std::to_string(100 + random() % 60); }

    // The range deletions are partly small and partly large, and some ranges are empty or reach beyond the partition.
    void write_randomly(rocks::Transaction &transaction) {
        std::string key = random_key();
        if (random() % 12 == 0) {
            std::string end = random_key();
            transaction.erase_range({key, end});
            for (const auto &erased : expected_keys({key, end})) model.erase(erased);
        } else if (partition.contains(key) && random() % 8 == 0) {
            transaction.erase(key);
            model.erase(key);
        } else if (partition.contains(key)) {
            model[key] = std::string(random() % 3 * 15'000, static_cast<char>(random()));
            transaction.put(key, model[key]);
        }
    }

    std::vector<std::string> expected_keys(Range range) const {
        std::vector<std::string> keys;
        for (const auto &[key, value] : model) {
            if (range.contains(key) && partition.contains(key)) keys.push_back(key);
        }
        return keys;
    }

    // Calls `on_pair` during the scan.
    void check_random_scan(const rocks::View &view, Range limits, const std::function<void()> &on_pair) {
        std::string start = std::max(random_key(), std::string(limits.start));
        std::string end = std::min(random_key(), std::string(*limits.end));
        bool is_forward = random() % 2 == 0;

        view.scan({start, end}, is_forward ? Direction::forward : Direction::backward, [&](auto key, auto value) {
            auto keys = expected_keys({start, end});
            std::string expected = keys.at(is_forward ? 0 : keys.size() - 1);
            std::string expected_value = model.at(expected);
            on_pair();
            EXPECT_EQ(key, expected);
            EXPECT_TRUE(value == expected_value);

            if (is_forward) start = expected + '\0';
            else end = expected;
            return true;
        });
        EXPECT_TRUE(expected_keys({start, end}).empty());
    }

    std::string failure_of(WriteBatch &batch, const std::function<void(rocks::Transaction &)> &command) const try {
        store.command(batch, partition, command);
        return "none";
    } catch (const StoreError &error) {
        return error.kind == StoreErrorKind::bad_command ? std::string("bad command: ") + error.what() : "stopped";
    } catch (...) {
        return "stopped";
    }

    ScriptStore store{local.directory(1)};
    Range partition{"105", "155"};
    const Range every_key{"100", "160"};
    Pairs model{{"100", "before"}, {"155", "after"}};
    std::mt19937 random;
};

TEST_F(Ranges, DeletionsAndScansInBothDirectionsMatchAModel) {
    store.put(model);
    for (int round = 0; round < 100; ++round) {
        auto batch = store.begin();
        for (int count = 0; count < 10; ++count) {
            store.unchecked_command(*batch, partition, [&](auto &transaction) {
                write_randomly(transaction);
                check_random_scan(transaction, every_key, [&] { write_randomly(transaction); });
                EXPECT_EQ(transaction.get("130").has_value(), model.contains("130"));
            });
        }
        store.commit(*batch);
        if (round % 40 == 20) store.db().Flush({}).PermitUncheckedError();

        store.query(partition, [&](auto &view) { check_random_scan(view, partition, [] {}); });
        ASSERT_TRUE(store.content() == model) << round;
    }
}

TEST_F(Ranges, FailedCommandsLeaveTheOtherCommandsOfTheirBatch) {
    partition = every_key;
    store.put(model);

    for (int round = 0; round < 30; ++round) {
        auto batch = store.begin();
        for (int count = 0; count < 10; ++count) {
            Pairs before = model;
            bool fails = random() % 2 == 0;
            auto command = [&](auto &transaction) {
                for (int step = 0; step < 20; ++step) write_randomly(transaction);
                if (fails) throw std::runtime_error("a typo");
            };

            EXPECT_EQ(failure_of(*batch, command), fails ? "bad command: a typo" : "none");
            if (fails) model = before;
        }

        store.commit(*batch);
        ASSERT_TRUE(store.content() == model) << round;
    }
}

TEST_F(Ranges, AFullPartitionFailsEachCommandThatPutsAKeyAndAppliesDeletions) {
    store.put({{"110", "kept"}, {"120", "deleted"}});
    auto batch = store.begin();

    auto ignore_failed_put = [](rocks::Transaction &transaction) {
        transaction.erase("110");
        EXPECT_THROW(transaction.put("130", "new"), StoreError);
    };
    try {
        store.command_when_full(*batch, partition, ignore_failed_put);
        ADD_FAILURE() << "the command has succeeded";
    } catch (const StoreError &error) {
        EXPECT_EQ(error.kind, StoreErrorKind::partition_full);
    }

    store.command_when_full(*batch, partition, [](auto &transaction) { transaction.erase("120"); });
    store.commit(*batch);
    EXPECT_TRUE(store.content() == (Pairs{{"110", "kept"}}));
}

TEST_F(Ranges, OnlyFailuresOfTheNodeStopABatch) {
    auto throwing = [&](auto exception) { return failure_of(*store.begin(), [&](auto &) { throw exception; }); };
    auto is_bad_command = [&](auto exception) { return contains(throwing(exception), "bad command: "); };

    EXPECT_TRUE(is_bad_command(1));
    EXPECT_TRUE(is_bad_command(std::ios_base::failure("not a number")));
    EXPECT_TRUE(is_bad_command(std::system_error(std::make_error_code(std::errc::invalid_argument))));

    EXPECT_EQ(throwing(std::bad_alloc()), "stopped");
    EXPECT_EQ(throwing(std::system_error(EMFILE, std::system_category())), "stopped");
    EXPECT_EQ(throwing(StoreError(StoreErrorKind::corrupt, "")), "stopped");
    EXPECT_EQ(throwing(StoreError(StoreErrorKind::closing, "")), "stopped");

    auto typo = [](auto &) { throw std::invalid_argument("a typo"); };
    EXPECT_THROW(store.unchecked_command(*store.begin(), partition, typo), std::invalid_argument);
}

TEST_F(Ranges, AnAccessBeyondThePartitionFailsEvenIfItIsCaught) {
    store.put({{"110", ""}});
    using Access = std::function<void(rocks::Transaction &)>;
    auto scan = [](Range range, Direction direction, bool continues) -> Access {
        return [=](auto &view) { view.scan(range, direction, [=](auto, auto) { return continues; }); };
    };
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
    auto deprecated_scan = [](std::string_view from) -> Access {
        return [=](rocks::Transaction &view) { view.scan(from, [](auto, auto) { return true; }); };
    };
#pragma GCC diagnostic pop

    const Access beyond[] = {
        [](auto &view) { view.get("155"); },
        [](auto &view) { view.put("100", ""); },
        [](auto &view) { view.erase("155"); },
        [](auto &view) { view.erase_range({"104", "120"}); },
        [](auto &view) { view.erase_range({"120", {}}); },
        deprecated_scan(""),
        deprecated_scan("156"),
        scan({"105", "156"}, Direction::forward, true),
        scan({"104", "120"}, Direction::forward, false),
        scan({"104", "120"}, Direction::backward, true),
        scan({"105", {}}, Direction::backward, false),
    };
    for (const auto &access : beyond) {
        auto catching = [&](auto &transaction) { EXPECT_THROW(access(transaction), std::out_of_range); };
        EXPECT_TRUE(contains(failure_of(*store.begin(), catching), "bad command: the request reaches beyond"));
    }

    const Access within[] = {
        [&](auto &view) { view.erase_range(partition); },
        [](auto &view) { view.erase_range({"200", "200"}); },
        deprecated_scan("105"),
        scan(partition, Direction::backward, true),
        scan({"105", {}}, Direction::forward, false),
        scan({"", "120"}, Direction::backward, false),
    };
    for (const auto &access : within) EXPECT_EQ(failure_of(*store.begin(), access), "none");

    auto count = [](auto &view) { view.scan({"105", "156"}, Direction::forward, [](auto, auto) { return true; }); };
    EXPECT_TRUE(contains(error_of([&] { store.query(partition, count); }).what(), "one unit"));
}

TEST_F(Ranges, TheHashDependsOnlyOnTheWritesOfItsCommand) {
    auto batch = store.begin();
    auto hash_of = [&](const RecordChanges &pairs, Range erased) {
        store.command(*batch, {}, [&](auto &transaction) {
            transaction.erase_range(erased);
            for (const auto &[key, value] : pairs) value == "-" ? transaction.erase(key) : transaction.put(key, value);
        });
        return batch->writes_hash();
    };

    uint64_t hash = hash_of({{"a", "a long value"}, {"b", ""}}, {"a", "c"});
    EXPECT_EQ(hash_of({{"b", ""}, {"a", "a long value"}}, {"a", "c"}), hash);
    EXPECT_EQ(hash_of({{"a", "overwritten"}, {"b", ""}, {"a", "a long value"}}, {"a", "c"}), hash);

    EXPECT_NE(hash_of({{"a", "A long value"}, {"b", ""}}, {"a", "c"}), hash);
    EXPECT_NE(hash_of({{"a", "a long valuE"}, {"b", ""}}, {"a", "c"}), hash);
    EXPECT_NE(hash_of({{"b", "a long value"}, {"a", ""}}, {"a", "c"}), hash);
    EXPECT_NE(hash_of({{"a", "a long value"}, {"b", "-"}}, {"a", "c"}), hash);
    EXPECT_NE(hash_of({{"a", "a long value"}, {"b", ""}}, {"a", "d"}), hash);
}

TEST_F(Ranges, TheStoreScansItsPairsUntilTheVisitorStops) {
    store.put({{"", "0"}, {"a", "1"}, {"b", "2"}, {"\xff", "3"}}, {{"r", "4"}});
    auto scan = [&](Range range, Direction direction) {
        std::string values;
        auto visit = [&](auto, auto value) { return values.append(value).size() < 3; };
        EXPECT_TRUE(store.scan_pairs(range, direction, visit));
        return values;
    };

    EXPECT_EQ(scan({}, Direction::forward), "012");
    EXPECT_EQ(scan({}, Direction::backward), "321");
    EXPECT_EQ(scan({"", "b"}, Direction::backward), "10");
    EXPECT_EQ(scan({"b", "a"}, Direction::backward), "");
}

TEST_F(Ranges, OnlyALargeRangeLeavesARangeDeletion) {
    ASSERT_TRUE(store.db().SetOptions({{"disable_auto_compactions", "true"}}).ok());
    for (int number = 1000; number < 2000; ++number) store.put({{std::to_string(number), ""}});

    for (int number = 100; number < 150; ++number) store.clear({std::to_string(number), std::to_string(number + 1)});
    store.clear({"150", {}});
    EXPECT_FALSE(store.has_data({}));

    std::map<std::string, std::string> totals;
    ASSERT_TRUE(store.db().Flush({}).ok());
    ASSERT_TRUE(store.db().GetMapProperty("rocksdb.aggregated-table-properties", &totals));
    EXPECT_EQ(totals["num_range_deletions"], "1");
}

TEST_F(Ranges, AFunctionNamesTheUnits) {
    auto respond = [](auto &, auto &) { return ""; };
    rocks::Store tenants(local.directory(2), respond, respond, {}, [](auto key) { return key.find('/') + 1; });

    EXPECT_EQ(tenants.unit_length("tenant/row"), 7U);
    EXPECT_EQ(store.unit_length("tenant/row"), 0U);
}

} // namespace
