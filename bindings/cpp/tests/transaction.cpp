// Range deletions, scans and units of the RocksDB store.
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
    void check_random_scan(const rocks::View &view, const std::function<void()> &on_pair) {
        std::string start = random_key();
        std::string end = random_key();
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

    ScriptStore store{local.directory(1)};
    const Range partition{"105", "155"};
    Pairs model{{"100", "before"}, {"155", "after"}};
    std::mt19937 random;
};

TEST_F(Ranges, DeletionsAndScansInBothDirectionsMatchAModel) {
    store.put(model);
    for (int round = 0; round < 100; ++round) {
        auto batch = store.begin();
        for (int count = 0; count < 10; ++count) {
            store.command(*batch, partition, [&](auto &transaction) {
                write_randomly(transaction);
                check_random_scan(transaction, [&] { write_randomly(transaction); });
                EXPECT_EQ(transaction.get("130").has_value(), model.count("130") > 0);
            });
        }
        store.commit(*batch);
        if (round % 40 == 20) store.db().Flush({}).PermitUncheckedError();

        store.query(partition, [&](auto &view) { check_random_scan(view, [] {}); });
        ASSERT_TRUE(store.content() == model) << round;
    }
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
