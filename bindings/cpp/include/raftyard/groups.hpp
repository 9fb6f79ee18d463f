// A node whose groups you manage.
#pragma once

#include "node.hpp"
#include "store.hpp"

namespace raftyard {

// One node's replica of a group, with the raftyard_group_ functions. It is cheap to copy, and must not outlive the
// node. requests.hpp describes the argument `reply`.
class Group {
public:
    Group(const BasicNode &node, uint64_t id) : node_(node.handle()), id_(id) {}
    uint64_t id() const { return id_; }

    // Creating and removing the replica. A `preferred_leader` of 0 spreads the leaders evenly.
    template <class Reply = Wait>
    auto create(const std::vector<Member> &members, uint64_t preferred_leader = 0, Reply reply = {}) const {
        return reply.send(raftyard_group_create, node_, id_, members.data(), members.size(), preferred_leader);
    }
    template <class Reply = Wait>
    auto create_or_join(const std::vector<uint64_t> &nodes, uint64_t preferred_leader = 0, Reply reply = {}) const {
        return reply.send(raftyard_group_create_or_join, node_, id_, nodes.data(), nodes.size(), preferred_leader);
    }
    template <class Reply = Wait> auto join(uint64_t replica, Reply reply = {}) const {
        return reply.send(raftyard_group_join, node_, id_, replica);
    }
    template <class Reply = Wait>
    auto adopt(const std::vector<Member> &members, uint64_t preferred_leader, Position position,
               Reply reply = {}) const {
        return reply.send(raftyard_group_adopt, node_, id_, members.data(), members.size(), preferred_leader, position);
    }
    template <class Reply = Wait> auto export_to(const std::string &path, Reply reply = {}) const {
        return reply.send(raftyard_group_export, node_, id_, detail::text(path));
    }
    template <class Reply = Wait>
    auto import_from(const std::vector<Member> &members, uint64_t preferred_leader, const std::string &path,
                     Reply reply = {}) const {
        return reply.send(raftyard_group_import, node_, id_, members.data(), members.size(), preferred_leader,
                          detail::text(path));
    }
    template <class Reply = Wait> auto close(Reply reply = {}) const {
        return reply.send(raftyard_group_close, node_, id_);
    }
    template <class Reply = Wait> auto restart(Reply reply = {}) const {
        return reply.send(raftyard_group_restart, node_, id_);
    }
    template <class Reply = Wait> auto remove(bool even_if_member = false, Reply reply = {}) const {
        return reply.send(raftyard_group_remove, node_, id_, even_if_member);
    }
    void set_option(const std::string &name, const std::string &value) const {
        detail::check(raftyard_group_set_option(node_, id_, detail::text(name), detail::text(value)));
    }

    // Commands and queries. A `target` of 0 is the leader, and `mode` is a RAFTYARD_READ_ constant.
    template <class Reply = Wait> auto propose(std::string_view command, Reply reply = {}) const {
        return reply.send(raftyard_group_propose, node_, id_, bytes(command));
    }
    template <class Reply = Wait> auto propose_on(uint64_t target, std::string_view command, Reply reply = {}) const {
        return reply.send(raftyard_group_propose_on, node_, id_, target, bytes(command));
    }
    template <class Reply = Wait> auto read(uint32_t mode, std::string_view query, Reply reply = {}) const {
        return reply.send(raftyard_group_read, node_, id_, mode, bytes(query));
    }
    template <class Reply = Wait>
    auto read_on(uint64_t target, uint32_t mode, std::string_view query, Reply reply = {}) const {
        return reply.send(raftyard_group_read_on, node_, id_, target, mode, bytes(query));
    }
    template <class Reply = Wait> auto read_barrier(uint32_t mode, Reply reply = {}) const {
        return reply.send(raftyard_group_read_barrier, node_, id_, mode);
    }
    template <class Reply = Wait> auto lease(Reply reply = {}) const {
        return reply.send(raftyard_group_lease, node_, id_);
    }
    template <class Reply = Wait>
    auto read_stale(std::chrono::microseconds staleness_max, std::string_view query, Reply reply = {}) const {
        return reply.send(raftyard_group_read_stale, node_, id_, detail::microseconds(staleness_max), bytes(query));
    }

    // Membership and leadership.
    template <class Reply = Wait>
    auto change(const std::vector<Change> &changes, std::string_view context = {},
                std::optional<uint64_t> expected_index = {}, Reply reply = {}) const {
        return reply.send(raftyard_group_change, node_, id_, changes.data(), changes.size(), bytes(context),
                          expected_index ? &*expected_index : nullptr);
    }
    // THIS CAN LOSE ACKNOWLEDGED WRITES, so read docs/library/monitoring.md first.
    template <class Reply = Wait> auto force_membership(const std::vector<Member> &learners, Reply reply = {}) const {
        return reply.send(raftyard_group_force_membership, node_, id_, learners.data(), learners.size());
    }
    template <class Reply = Wait> auto transfer_leadership(uint64_t to, Reply reply = {}) const {
        return reply.send(raftyard_group_transfer_leadership, node_, id_, to);
    }
    template <class Reply = Wait> auto campaign(Reply reply = {}) const {
        return reply.send(raftyard_group_campaign, node_, id_);
    }

    // The log and the status.
    template <class Reply = Wait>
    auto entries(uint64_t first, uint64_t last, size_t bytes_max, Reply reply = {}) const {
        return reply.send(raftyard_group_entries, node_, id_, first, last, bytes_max);
    }
    template <class Reply = Wait> auto wait_applied(uint64_t index, Reply reply = {}) const {
        return reply.send(raftyard_group_wait_applied, node_, id_, index);
    }
    template <class Reply = Wait> auto first_index(Reply reply = {}) const {
        return reply.send(raftyard_group_first_index, node_, id_);
    }

    /// Sets `index` and `term` to the position of this replica's last entry, which may be uncommitted.
    template <class Reply = Wait> auto last_position(Reply reply = {}) const {
        return reply.send(raftyard_group_last_position, node_, id_);
    }
    template <class Reply = Wait> auto compact(uint64_t index, Reply reply = {}) const {
        return reply.send(raftyard_group_compact, node_, id_, index);
    }
    template <class Reply = Wait> auto status(Reply reply = {}) const {
        return reply.send(raftyard_group_status, node_, id_);
    }
    template <class Reply = Wait> auto verify(std::chrono::microseconds timeout, Reply reply = {}) const {
        return reply.send(raftyard_group_verify, node_, id_, detail::microseconds(timeout));
    }

private:
    const raftyard_node *node_;
    uint64_t id_;
};

class Node : public BasicNode {
public:
    // Starts a node that has a separate engine for each group.
    Node(const Options &options, EngineFactory factory)
        : BasicNode(detail::open_engines(options.handle(), std::move(factory))) {}
    // Starts a node that keeps all groups in one store.
    Node(const Options &options, std::shared_ptr<Store> store)
        : BasicNode(detail::open_store(options.handle(), std::move(store))) {}

    // The group need not exist yet.
    Group group(uint64_t id) const { return {*this, id}; }

    void set_peer(uint64_t peer, const std::string &address) const {
        detail::check(raftyard_node_set_peer(handle(), peer, detail::text(address)));
    }
    void subscribe_missing_peers(Queue::Then then) const {
        then.subscribe(raftyard_node_subscribe_missing_peers, handle());
    }
    void retire_peer(uint64_t peer) const { detail::check(raftyard_node_retire_peer(handle(), peer)); }

    // Messages between your programs on different nodes.
    template <class Reply = Wait>
    auto call(uint64_t peer, std::string_view data, std::chrono::microseconds timeout = {}, Reply reply = {}) const {
        return reply.send(raftyard_node_call, handle(), peer, bytes(data), detail::microseconds(timeout));
    }
    void subscribe_calls(Queue::Then then) const { then.subscribe(raftyard_node_subscribe_calls, handle()); }
    void respond(uint64_t number, std::string_view data) const {
        detail::check(raftyard_node_respond(handle(), number, bytes(data)));
    }
};

} // namespace raftyard
