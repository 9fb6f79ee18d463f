// The text protocol, which has the requests of examples/ranges/protocol.rs. A request is one line, and its reply is one
// line that starts with `ok`, `error` or `unknown`. After `unknown`, the request may have taken effect, or still may.
#include "example.hpp"

#include <algorithm>
#include <map>
#include <span>
#include <utility>

namespace {

using raftyard::Cluster;

constexpr size_t LINE_BYTES_MAX = 1 << 20;
constexpr size_t KEY_BYTES_MAX = 4096;
constexpr char SPACES[] = " \t\r";
constexpr char USAGE[] = "the requests are: put KEY VALUE, append KEY VALUE, delete KEY, get KEY, scan [KEY] COUNT, "
                         "split KEY, merge KEY, create NODE ADDRESS .., add NODE ADDRESS, remove NODE, backup, "
                         "restore, status";

std::string_view trim(std::string_view text) {
    text.remove_prefix(std::min(text.find_first_not_of(SPACES), text.size()));
    return text.substr(0, text.find_last_not_of(SPACES) + 1);
}

std::string take_word(std::string_view &text) {
    text = trim(text);
    std::string word(text.substr(0, text.find_first_of(SPACES)));
    text = trim(text.substr(word.size()));
    return word;
}

std::string write(const Cluster &cluster, char kind, const std::string &key, const std::string &value) {
    if (key.contains('=') || value.contains('\t')) {
        throw std::invalid_argument("a key cannot contain = and a value cannot contain a tab, because scans use them");
    }
    std::string problem = cluster.propose_exactly_once(key, kind + value).data();
    if (!problem.empty()) throw std::invalid_argument(problem);
    return "";
}

std::string get(const Cluster &cluster, const std::string &key) {
    std::string response = cluster.read(key, "").data();
    if (response.empty()) throw std::invalid_argument("the key does not exist");
    return response.substr(1);
}

// Each partition is read at a separate moment.
std::string scan(const Cluster &cluster, std::string from, const std::string &count) {
    std::string pairs;
    for (int64_t missing = parse_number<uint32_t>(count, "the count"); missing > 0;) {
        std::string response = cluster.read(from, std::to_string(missing)).data();
        size_t pairs_end = response.rfind('\t') + 1;
        missing -= std::ranges::count(response, '\t');
        pairs.append(response, 0, pairs_end);
        from = response.substr(pairs_end);
        if (from.empty()) break;
    }
    return std::string(trim(pairs));
}

std::string last_range(const raftyard::Result &result) {
    auto [start, end] = raftyard::view(result->partitions[result->count - 1]->range);
    return std::format("{}..{}", start, end.value_or(""));
}

std::string create(const Cluster &cluster, std::string_view words) {
    std::string nodes;
    while (!words.empty()) {
        nodes += (nodes.empty() ? "" : ",") + take_word(words);
        nodes += "=" + take_word(words);
    }
    cluster.create(nodes);
    return "";
}

// Returns `settled`, `moving` or `degraded`, the number of partitions, and `NODE:REPLICAS` for each node.
std::string status(const Cluster &cluster) {
    raftyard::Result result = cluster.status();
    const raftyard_cluster_info &info = *result->cluster;
    std::map<uint64_t, size_t> replicas;
    for (const raftyard_partition_info *partition : std::span(info.partitions, info.partition_count)) {
        const raftyard::Membership &membership = *partition->membership;
        for (const auto &member : std::span(membership.members, membership.count)) ++replicas[member.node];
    }

    std::string summary = std::to_string(info.partition_count), problems;
    for (const raftyard_node_info *node : std::span(info.nodes, info.node_count)) {
        std::string_view problem = node->is_alive ? node->problem : "it is silent";
        summary += std::format(" {}:{}", node->id, replicas[node->id]);
        if (!problem.empty()) problems += std::format(" (node {}: {})", node->id, problem);
    }

    return (!problems.empty() ? "degraded " : info.is_settled ? "settled " : "moving ") + summary + problems;
}

std::string reply_to(const Cluster &cluster, std::string_view line, const std::string &backup_file) {
    if (line.size() > LINE_BYTES_MAX) return "error a request can have at most 1 MiB";
    try {
        std::string text = execute(cluster, line, backup_file);
        return text.empty() ? "ok" : "ok " + text;
    } catch (const raftyard::Error &error) {
        return std::string(error.is_outcome_unknown ? "unknown " : "error ") + error.what();
    } catch (const std::invalid_argument &error) {
        return std::string("error ") + error.what();
    }
}

} // namespace

std::string execute(const Cluster &cluster, std::string_view line, const std::string &backup_file) {
    std::string verb = take_word(line), key = take_word(line), value(line);
    for (char &letter : verb) letter = static_cast<char>(std::tolower(static_cast<unsigned char>(letter)));
    if (verb == "status" && key.empty()) return status(cluster);
    if (verb == "backup" && key.empty()) {
        cluster.backup(backup_file);
        return "";
    }
    if (verb == "restore" && key.empty()) {
        cluster.restore(backup_file);
        return "";
    }
    if (key.empty()) throw std::invalid_argument(USAGE);
    if (key.size() > KEY_BYTES_MAX) throw std::invalid_argument("a key can have at most 4096 bytes");

    if (verb == "put" || verb == "append") return write(cluster, verb == "put" ? PUT : APPEND, key, value);
    if (verb == "delete" && value.empty()) return write(cluster, DELETE, key, "");
    if (verb == "get" && value.empty()) return get(cluster, key);
    if (verb == "scan") return value.empty() ? scan(cluster, "", key) : scan(cluster, key, value);
    if (verb == "split" && value.empty()) return last_range(cluster.split(key));
    if (verb == "merge" && value.empty()) return last_range(cluster.merge(key));
    if (verb == "create" && !value.empty()) return create(cluster, key + " " + value);
    if (verb == "add" && !value.empty()) {
        cluster.add_node(parse_number(key, "a node's id"), value);
    } else if (verb == "remove" && value.empty()) {
        cluster.set_node_state(parse_number(key, "a node's id"), RAFTYARD_NODE_LEAVING);
    } else {
        throw std::invalid_argument(USAGE);
    }
    return "";
}

void serve(const Cluster &cluster, const std::string &backup_file, const Socket &client) {
    std::string line;
    char buffer[16384];
    for (ssize_t size; (size = recv(client.fd, buffer, sizeof buffer, 0)) > 0;) {
        for (char byte : std::string_view(buffer, static_cast<size_t>(size))) {
            if (byte == '\n') {
                if (!client.send(reply_to(cluster, std::exchange(line, ""), backup_file) + "\n")) return;
            } else if (line.size() <= LINE_BYTES_MAX) {
                line += byte;
            }
        }
    }
    if (!line.empty()) client.send("error a request must end with a line break\n");
}
