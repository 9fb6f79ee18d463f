// A node of a cluster that places, routes, splits and merges its partitions automatically.
#pragma once

#include "backups.hpp"
#include "node.hpp"
#include "partition_store.hpp"
#include "scan.hpp"

namespace raftyard {

// The methods are the raftyard_cluster_ functions. requests.hpp describes the argument `reply`.
class Cluster : public BasicNode {
public:
    // Starts the node. Set the option `listen`, and either `join` or `initial_nodes`.
    Cluster(const Options &options, std::shared_ptr<PartitionStore> store)
        : BasicNode(detail::open_cluster(options.handle(), store), detail::shutdown_announcer(store)) {}

    // With the id 0 in the options, the cluster chooses the id. This blocks until the node runs under that id. Until
    // then, use only `http`, `create` and `shutdown`. See raftyard_node_wait_for_id.
    uint64_t wait_for_id() const {
        uint64_t id = 0;
        detail::check(raftyard_node_wait_for_id(handle(), &id));
        return id;
    }

    // Commands and queries. Any node accepts them for any key.
    template <class Reply = Wait> auto propose(std::string_view key, std::string_view command, Reply reply = {}) const {
        return reply.send(raftyard_cluster_propose, handle(), bytes(key), bytes(command));
    }
    template <class Reply = Wait>
    auto propose_exactly_once(std::string_view key, std::string_view command, Reply reply = {}) const {
        return reply.send(raftyard_cluster_propose_exactly_once, handle(), bytes(key), bytes(command));
    }
    template <class Reply = Wait>
    auto propose_with_id(std::string_view id, std::string_view key, std::string_view command, Reply reply = {}) const {
        return reply.send(raftyard_cluster_propose_with_id, handle(), bytes(id), bytes(key), bytes(command));
    }
    template <class Reply = Wait> auto read(std::string_view key, std::string_view query, Reply reply = {}) const {
        return reply.send(raftyard_cluster_read, handle(), bytes(key), bytes(query));
    }

    // Requests over a range, which are NOT ATOMIC across partitions. `scan` iterates over the results of `scan_page`.
    // Its `reply` must block, and applies to each page. A canceller in that reply must outlive the scan.
    template <class Reply = Wait>
    Scan scan(const Range &range, Direction direction = Direction::forward, size_t limit = no_limit,
              Reply reply = {}) const {
        bool is_backward = direction == Direction::backward;
        auto read_page = [node = handle(), is_backward, reply](Range rest, size_t pairs_max) {
            return reply.send(raftyard_cluster_scan_page, node, detail::lend(rest), is_backward, pairs_max);
        };
        return {range, direction, limit, read_page};
    }
    template <class Reply = Wait>
    auto scan_page(const Range &range, Direction direction = Direction::forward, size_t limit = no_limit,
                   Reply reply = {}) const {
        bool is_backward = direction == Direction::backward;
        return reply.send(raftyard_cluster_scan_page, handle(), detail::lend(range), is_backward, limit);
    }
    template <class Reply = Wait> auto delete_range(const Range &range, Reply reply = {}) const {
        return reply.send(raftyard_cluster_delete_range, handle(), detail::lend(range));
    }

    // Partitions.
    template <class Reply = Wait> auto route(std::string_view key, Reply reply = {}) const {
        return reply.send(raftyard_cluster_route, handle(), bytes(key));
    }
    template <class Reply = Wait> auto local_partitions(Reply reply = {}) const {
        return reply.send(raftyard_cluster_local_partitions, handle());
    }
    template <class Reply = Wait> auto split(std::string_view key, Reply reply = {}) const {
        return reply.send(raftyard_cluster_split, handle(), bytes(key));
    }
    template <class Reply = Wait> auto merge(std::string_view key, Reply reply = {}) const {
        return reply.send(raftyard_cluster_merge, handle(), bytes(key));
    }
    template <class Reply = Wait>
    auto keep_boundaries(const std::vector<std::string> &keys, bool keeps, Reply reply = {}) const {
        std::vector<raftyard_bytes> lent;
        for (const auto &key : keys) lent.push_back(bytes(key));

        return reply.send(raftyard_cluster_keep_boundaries, handle(), lent.data(), lent.size(), keeps);
    }
    template <class Reply = Wait> auto verify(std::string_view key, Reply reply = {}) const {
        return reply.send(raftyard_cluster_verify, handle(), bytes(key));
    }
    template <class Reply = Wait> auto replace_replica(std::string_view key, uint64_t node, Reply reply = {}) const {
        return reply.send(raftyard_cluster_replace_replica, handle(), bytes(key), node);
    }
    // THE OTHER COPIES ARE REPLACED with the data of this replica.
    template <class Reply = Wait> auto trust_replica(std::string_view key, uint64_t node, Reply reply = {}) const {
        return reply.send(raftyard_cluster_trust_replica, handle(), bytes(key), node);
    }
    template <class Reply = Wait> auto plan_recovery(const std::vector<uint64_t> &lost, Reply reply = {}) const {
        return reply.send(raftyard_cluster_plan_recovery, handle(), lost.data(), lost.size());
    }
    // PERMANENTLY BANS THESE NODES, AND CAN LOSE ACKNOWLEDGED WRITES. `plan_recovery` is the dry run.
    template <class Reply = Wait> auto recover_partitions(const std::vector<uint64_t> &lost, Reply reply = {}) const {
        return reply.send(raftyard_cluster_recover_partitions, handle(), lost.data(), lost.size());
    }

    // Nodes. `nodes` is a list such as "1=10.0.0.1:7000,2=db2:7000", and `state` is a RAFTYARD_NODE_ constant.
    template <class Reply = Wait> auto create(const std::string &nodes, Reply reply = {}) const {
        return reply.send(raftyard_cluster_create, handle(), detail::text(nodes));
    }
    template <class Reply = Wait>
    auto add_node(uint64_t id, const std::string &address, const std::string &zone = {}, Reply reply = {}) const {
        return reply.send(raftyard_cluster_add_node, handle(), id, detail::text(address), detail::text(zone));
    }
    template <class Reply = Wait> auto replace_node(uint64_t old_id, uint64_t new_id, Reply reply = {}) const {
        return reply.send(raftyard_cluster_replace_node, handle(), old_id, new_id);
    }
    template <class Reply = Wait> auto set_node_state(uint64_t id, uint32_t state, Reply reply = {}) const {
        return reply.send(raftyard_cluster_set_node_state, handle(), id, state);
    }
    template <class Reply = Wait>
    auto set_node_address(uint64_t id, const std::string &address, Reply reply = {}) const {
        return reply.send(raftyard_cluster_set_node_address, handle(), id, detail::text(address));
    }
    template <class Reply = Wait> auto set_maintenance(uint64_t id, bool is_in_maintenance, Reply reply = {}) const {
        return reply.send(raftyard_cluster_set_maintenance, handle(), id, is_in_maintenance);
    }
    // Fails with RAFTYARD_CONFLICT while the cluster needs the node.
    template <class Reply = Wait> auto may_stop(uint64_t id, Reply reply = {}) const {
        return reply.send(raftyard_cluster_may_stop, handle(), id);
    }

    // Administration.
    template <class Reply = Wait> auto status(Reply reply = {}) const {
        return reply.send(raftyard_cluster_status, handle());
    }
    template <class Reply = Wait> auto last_known_status(Reply reply = {}) const {
        return reply.send(raftyard_cluster_last_known_status, handle());
    }
    template <class Reply = Wait> auto application_version(Reply reply = {}) const {
        return reply.send(raftyard_cluster_application_version, handle());
    }
    template <class Reply = Wait>
    auto set_option(const std::string &name, const std::string &value, Reply reply = {}) const {
        return reply.send(raftyard_cluster_set_option, handle(), detail::text(name), detail::text(value));
    }
    template <class Reply = Wait> auto set_replicas(size_t replicas, Reply reply = {}) const {
        return reply.send(raftyard_cluster_set_replicas, handle(), replicas);
    }
    template <class Reply = Wait> auto pause_balancing(bool is_paused, Reply reply = {}) const {
        return reply.send(raftyard_cluster_pause_balancing, handle(), is_paused);
    }
    template <class Reply = Wait> auto command(const std::string &line, Reply reply = {}) const {
        return reply.send(raftyard_cluster_command, handle(), detail::text(line));
    }

    // Backups.
    template <class Reply = Wait> auto backup(const std::string &path, Reply reply = {}) const {
        return reply.send(raftyard_cluster_backup, handle(), detail::text(path));
    }
    template <class Reply = Wait> auto restore(const std::string &path, Reply reply = {}) const {
        return reply.send(raftyard_cluster_restore, handle(), detail::text(path));
    }
    template <class Reply = Wait> auto backup_to(BackupWriter writer, Reply reply = {}) const {
        return reply.send(detail::backup_to, handle(), &writer);
    }
    template <class Reply = Wait> auto restore_from(BackupReader reader, Reply reply = {}) const {
        return reply.send(detail::restore_from, handle(), &reader);
    }
    template <class Reply = Wait> auto resume_backup(const std::string &path, Reply reply = {}) const {
        return reply.send(raftyard_cluster_resume_backup, handle(), detail::text(path));
    }
    template <class Reply = Wait> auto jobs(Reply reply = {}) const {
        return reply.send(raftyard_cluster_jobs, handle());
    }
    template <class Reply = Wait> auto cancel_backup(uint64_t job, Reply reply = {}) const {
        return reply.send(raftyard_cluster_cancel_backup, handle(), job);
    }
    template <class Reply = Wait> auto cancel_restore(Reply reply = {}) const {
        return reply.send(raftyard_cluster_cancel_restore, handle());
    }
};

} // namespace raftyard
