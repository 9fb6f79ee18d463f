// Scans and deletions of ranges.
#include "support.hpp"

#include <algorithm>

namespace {

// Each key is one letter, and is its own value. The store starts only once, and sends no snapshots.
struct LetterStore : PartitionStore {
    struct Batch : WriteBatch {
        explicit Batch(LetterStore &owner) : store(owner), letters(owner.within({})) {}

        std::string apply(const Request &command) override { return letters += command.key; }
        void clear(Range range) override {
            for (char letter : store.within(range)) letters.erase(letters.find(letter), 1);
        }
        void commit(Records changes) override {
            std::lock_guard lock(store.mutex);
            store.letters = letters;

            for (auto change : changes) {
                if (change.value) store.stored[std::string(change.key)] = *change.value;
                else store.stored.erase(std::string(change.key));
            }
        }

        LetterStore &store;
        std::string letters;
    };

    std::string within(Range range) {
        std::lock_guard lock(mutex);
        std::string found;
        for (char letter : letters) {
            if (range.contains({&letter, 1})) found += letter;
        }

        std::ranges::sort(found);
        return found;
    }

    bool scan_pairs(Range range, Direction direction, const PairVisitor &visit) override {
        std::string found = within(range);
        if (direction == Direction::backward) std::ranges::reverse(found);

        for (char letter : found) {
            if (!visit({&letter, 1}, {&letter, 1})) break;
        }
        return can_scan;
    }

    std::vector<std::pair<std::string, std::string>> records() override {
        std::lock_guard lock(mutex);
        return {stored.begin(), stored.end()};
    }
    std::unique_ptr<WriteBatch> begin() override { return std::make_unique<Batch>(*this); }
    void sync() override {}
    std::string read(const Request &) override { return {}; }
    std::unique_ptr<Source> snapshot(Range) override { throw std::logic_error("no snapshots"); }
    std::unique_ptr<Sink> restore(Range) override { throw std::logic_error("no snapshots"); }
    Size measure(Range) override { return {}; }
    bool has_data(Range range) override { return !within(range).empty(); }

    std::mutex mutex;
    std::string letters;
    std::map<std::string, std::string> stored;
    std::atomic<bool> can_scan{true};
};

std::string letters_of(Scan scan) {
    std::string letters;
    for (auto [key, value] : scan) {
        EXPECT_EQ(key, value);
        letters += key;
    }
    return letters;
}

using RangeRequests = Fixture;

TEST_F(RangeRequests, ScansAndDeletionsCrossPartitions) {
    Options settings = options(1);
    settings.set("initial_nodes", "1=" + local.address(1)).set("request_timeout", "2m");
    auto store = std::make_shared<LetterStore>();
    Cluster cluster(settings, store);

    for (auto *key : {"a", "b", "c", "x", "y"}) cluster.propose_exactly_once(key, "");
    for (auto *key : {"h", "p"}) {
        eventually([&] { return error_of([&] { cluster.split(key); }).code == RAFTYARD_EXISTS; });
    }

    EXPECT_EQ(letters_of(cluster.scan({})), "abcxy");
    EXPECT_EQ(letters_of(cluster.scan({"", "y"}, Direction::backward, 3)), "xcb");
    EXPECT_EQ(letters_of(cluster.scan({"b", prefix_end("b")})), "b");
    EXPECT_EQ(letters_of(cluster.scan({"y", "a"})), "");
    EXPECT_EQ(letters_of(cluster.scan({}, Direction::forward, 0)), "");
    EXPECT_EQ(view(cluster.scan_page({})->page->rest).start, "h");

    for (auto [direction, rest] : {std::pair(Direction::forward, "bcxy"), std::pair(Direction::backward, "xcba")}) {
        Scan scan = cluster.scan({}, direction);
        scan.next();
        EXPECT_EQ(letters_of(cluster.scan(*scan.rest(), direction)), rest);
    }

    Scan expired = cluster.scan({}, Direction::forward, no_limit, RequestLimits(0s));
    EXPECT_EQ(error_of([&] { expired.next(); }).code, RAFTYARD_TIMED_OUT);

    Range stored{"b", prefix_end("x")};
    cluster.delete_range(stored);
    EXPECT_EQ(letters_of(cluster.scan({})), "ay");

    store->can_scan = false;
    EXPECT_EQ(error_of([&] { cluster.scan_page({}); }).code, RAFTYARD_UNSUPPORTED);
}

TEST_F(RangeRequests, TheEndOfAPrefixSkipsItsHighestBytes) {
    EXPECT_EQ(prefix_end("a\x7f\xff"), "a\x80");
    EXPECT_EQ(prefix_end("\xff"), std::nullopt);
}

TEST_F(RangeRequests, ARangeKeepsItsTemporaryBounds) {
    // A string stores short keys inside itself, and long keys on the heap.
    for (const std::string &prefix : {std::string("b"), std::string(40, 'b')}) {
        std::vector<Range> ranges;
        {
            Range range{std::string(prefix), prefix_end(prefix)};
            ranges.push_back(range);
            ranges.emplace_back() = range;
            ranges.push_back(std::move(range));
        }
        ranges[0] = Range{ranges[0].start, ranges[0].end};

        Range reuses_memory{std::string(prefix.size(), 'x'), std::string(prefix.size(), 'y')};
        for (const auto &[start, end] : ranges) {
            EXPECT_EQ(start, prefix);
            EXPECT_EQ(end, prefix_end(prefix));
        }
    }
}

TEST_F(RangeRequests, ARangeBorrowsNamedBounds) {
    std::string start = "a";
    std::optional<std::string> end = "b";
    Range range{start, end};
    Range copy = range;

    EXPECT_EQ(copy.start.data(), start.data());
    EXPECT_EQ(copy.end->data(), end->data());
}

} // namespace
