// The hash of a command's writes, which the replicas compare. It must be the same in all builds and releases.
#pragma once

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <vector>

namespace raftyard::rocks::detail {

// The hash is a sum over the last write to each key, because a command may write its keys in any order, such as that of
// an unordered map.
class WritesHash {
public:
    enum Kind : uint64_t { PUT = 1, ERASE = 2, ERASE_RANGE = 3 };

    void add(Kind kind, std::string_view first, std::string_view second = {}) {
        uint64_t key = kind == ERASE_RANGE ? absorb(absorb(kind, first), second) : absorb(0, first);
        if (last_.hash != 0) earlier_.push_back(last_);
        last_ = {key, mix(absorb(key + kind, second), 0) | 1};
    }

    uint64_t value() const {
        if (earlier_.empty()) return last_.hash;

        std::vector<Write> writes = earlier_;
        writes.push_back(last_);
        std::stable_sort(writes.begin(), writes.end(), [](Write left, Write right) { return left.key < right.key; });

        uint64_t sum = writes.back().hash;
        for (size_t index = 0; index + 1 < writes.size(); ++index) {
            if (writes[index].key != writes[index + 1].key) sum += writes[index].hash;
        }
        return sum;
    }

private:
    struct Write {
        uint64_t key = 0;
        uint64_t hash = 0;
    };

    static uint64_t absorb(uint64_t state, std::string_view bytes) {
        state = mix(state, bytes.size());

        uint64_t word = 0;
        for (; bytes.size() >= sizeof word; bytes.remove_prefix(sizeof word)) {
            std::memcpy(&word, bytes.data(), sizeof word);
            state = mix(state, word);
        }

        word = 0;
        for (char byte : bytes) word = word << 8 | static_cast<unsigned char>(byte);
        return mix(state, word);
    }

    static uint64_t mix(uint64_t state, uint64_t word) {
        uint64_t product = (state ^ word) * 0x9e3779b97f4a7c15;
        return product << 32 | product >> 32;
    }

    // A command with a single write allocates nothing.
    Write last_;
    std::vector<Write> earlier_;
};

} // namespace raftyard::rocks::detail
