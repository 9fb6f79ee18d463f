// The helpers that all tests share.
#pragma once

#include "../example/system.hpp"

#include <gtest/gtest.h>
#include <raftyard.hpp>

#include <algorithm>
#include <atomic>
#include <map>
#include <source_location>
#include <thread>

using namespace raftyard;
using namespace std::chrono_literals;
namespace fs = std::filesystem;

inline bool contains(const std::string &text, const std::string &part) { return text.contains(part); }

// Repeats `holds` until it returns true without an `Error`.
inline void eventually(const std::function<bool()> &holds,
                       std::source_location caller = std::source_location::current()) {
    std::string last_error = "none";
    for (auto deadline = std::chrono::steady_clock::now() + 2min; std::chrono::steady_clock::now() < deadline;) {
        try {
            if (holds()) return;
        } catch (const Error &error) {
            last_error = error.what();
        }
        std::this_thread::sleep_for(20ms);
    }
    throw std::runtime_error(
        std::format("the wait at {}:{} has timed out; last error: {}", caller.file_name(), caller.line(), last_error));
}

// Returns the error of a call, or an error with RAFTYARD_OK.
inline Error error_of(const std::function<void()> &call) {
    try {
        call();
    } catch (const Error &error) {
        return error;
    }
    return {RAFTYARD_OK, "no error"};
}

struct Fixture : testing::Test {
    Fixture() { log_to_stderr(RAFTYARD_LOG_OFF); }

    Options options(uint64_t id) const {
        Options result(id, local.directory(id) + "/log");
        result.set("listen", local.address(id)).set("pin", "false").set("segment_bytes", "8MiB");
        result.set("proposal_timeout", "60s").set("engine_stall_timeout", "60s");
        return result;
    }

    LocalNodes local{fs::temp_directory_path()};
};
