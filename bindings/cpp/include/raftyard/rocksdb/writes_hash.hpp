// The hash of a command's writes, which the replicas compare. It must be the same in all builds and releases.
#pragma once

#include <cstdint>
#include <cstring>
#include <string_view>

namespace raftyard::rocks::detail {

// The hash is a sum, because a command may write its keys in any order, such as that of an unordered map.
class WritesHash {
public:
    enum Kind : uint64_t { PUT = 1, ERASE = 2, ERASE_RANGE = 3 };

    void add(Kind kind, std::string_view first, std::string_view second = {}) {
        sum_ += mix(absorb(absorb(kind, first), second), 0);
    }

    uint64_t value() const { return sum_; }

private:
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

    uint64_t sum_ = 0;
};

} // namespace raftyard::rocks::detail
