// All of the example's storage code: one function for commands, and one for queries.
#include "example.hpp"

#include <raftyard/rocksdb.hpp>

namespace {

// A scan that ends with such a value can still be forwarded.
constexpr size_t VALUE_BYTES_MAX = 2 << 20;
// A scan returns about this many bytes per query.
constexpr size_t SCAN_BYTES_MAX = 1 << 20;

std::string apply_command(const raftyard::Request &command, raftyard::rocks::Transaction &transaction) {
    char kind = command.data.empty() ? '\0' : command.data[0];
    if (kind == DELETE) {
        transaction.erase(command.key);
        return "";
    }
    if (kind != PUT && kind != APPEND) return "the command is unknown";
    std::string value = kind == APPEND ? transaction.get(command.key).value_or("") : "";
    value += command.data.substr(1);
    if (value.size() > VALUE_BYTES_MAX) return "a value can have at most " + std::to_string(VALUE_BYTES_MAX) + " bytes";
    transaction.put(command.key, value);
    return "";
}

// An empty query returns "=VALUE", or nothing. Any other query is the maximum number of pairs to scan. It returns
// "KEY=VALUE" and a tab for each pair, and then the key at which the scan continues, unless no keys remain.
std::string serve_query(const raftyard::Request &query, const raftyard::rocks::View &view) {
    if (query.data.empty()) {
        auto value = view.get(query.key);
        return value ? "=" + *value : "";
    }
    uint64_t missing = parse_number(query.data, "the count");
    std::string pairs, next(query.range.end.value_or(""));
    raftyard::Range rest_of_partition{query.key, query.range.end};
    view.scan(rest_of_partition, raftyard::Direction::forward, [&](std::string_view key, std::string_view value) {
        if (missing-- == 0 || pairs.size() >= SCAN_BYTES_MAX) {
            next = key;
            return false;
        }
        pairs.append(key).append("=").append(value).append("\t");
        return true;
    });
    return pairs + next;
}

} // namespace

raftyard::Options node_options(uint64_t id, const std::string &directory, uint64_t split_bytes) {
    raftyard::Options options(id, directory + "/log");
    options.set("split_bytes", std::to_string(split_bytes)).set("merge_bytes", std::to_string(split_bytes / 8));
    options.set("segment_bytes", "16MiB").set("policy_interval", "500ms");
    // Several nodes may share a disk, so a nearly full disk is no reason to keep replicas away from a new node.
    options.set("fill_percent_max", "100");
    return options;
}

raftyard::Cluster open_node(const raftyard::Options &options, const std::string &directory) {
    return {options, std::make_shared<raftyard::rocks::Store>(directory + "/data", apply_command, serve_query)};
}

int recover_node(const std::string &directory, const std::vector<std::string> &arguments) {
    auto open_store = [data = directory + "/data"] {
        if (!std::filesystem::is_directory(data)) throw std::invalid_argument(data + " does not exist; check --dir");
        return std::make_shared<raftyard::rocks::Store>(data, apply_command, serve_query);
    };

    return raftyard::recover(open_store, directory + "/log", arguments);
}
