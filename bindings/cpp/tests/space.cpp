// The disk space of the RocksDB store.
#include "damage.hpp"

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

} // namespace
