// Makes RocksDB delete obsolete files in small steps. A filesystem that discards freed blocks would otherwise delay the
// fsyncs of the Raft log after each compaction.
#pragma once

#include <rocksdb/options.h>
#include <rocksdb/sst_file_manager.h>

#include <algorithm>

namespace raftyard::rocks::detail {

class Trash {
public:
    // Does nothing if the application has its own `sst_file_manager`.
    explicit Trash(rocksdb::Options &options) {
        if (options.sst_file_manager) return;

        files_.reset(rocksdb::NewSstFileManager(options.env, nullptr, "", BYTES_PER_SECOND_MIN, true, nullptr,
                                                RATIO_MAX, STEP_BYTES));
        options.sst_file_manager = files_;
    }

    // Keeps up with compactions of any speed. Call this about once per second.
    void adapt_rate() const {
        if (!files_) return;

        auto needed = static_cast<int64_t>(files_->GetTotalTrashSize() / BACKLOG_SECONDS);
        files_->SetDeleteRateBytesPerSecond(std::max(needed, BYTES_PER_SECOND_MIN));
    }

private:
    static constexpr uint64_t STEP_BYTES = 4 << 20;
    static constexpr int64_t BYTES_PER_SECOND_MIN = 128 << 20;
    static constexpr uint64_t BACKLOG_SECONDS = 4;
    // RocksDB deletes files at once while the trash is this many times as large as the tables.
    static constexpr double RATIO_MAX = 2;

    std::shared_ptr<rocksdb::SstFileManager> files_;
};

} // namespace raftyard::rocks::detail
