// The options of a node, and the operations that all kinds of node have.
#pragma once

#include "limits.hpp"
#include "requests.hpp"

namespace raftyard {

// `level` is a RAFTYARD_LOG_ constant. Both functions apply to all nodes in this process.
inline void log_to_stderr(uint32_t level) { detail::check(raftyard_log_to_stderr(level)); }
inline void subscribe_log(uint32_t level, Queue::Then then) { then.subscribe(raftyard_subscribe_log, level); }

// The defaults are durable. raftyard_options_set describes the names and the values.
class Options {
public:
    Options(uint64_t id, const std::string &data_dir)
        : options_(detail::create<raftyard_options>(raftyard_options_new, uint32_t{RAFTYARD_ABI_VERSION}, id,
                                                    detail::text(data_dir))) {}

    Options &set(const std::string &name, const std::string &value) {
        return update(raftyard_options_set, detail::text(name), detail::text(value));
    }
    // Group 0 means all groups.
    Options &set_group(uint64_t group, const std::string &name, const std::string &value) {
        return update(raftyard_options_set_group, group, detail::text(name), detail::text(value));
    }
    Options &add_split(std::string_view key) { return update(raftyard_options_add_split, bytes(key)); }
    // The arguments are the contents of PEM files.
    Options &set_tls(std::string_view authorities, std::string_view certificate, std::string_view key) {
        return update(raftyard_options_set_tls, bytes(authorities), bytes(certificate), bytes(key));
    }
    const raftyard_options *handle() const { return options_.get(); }

private:
    template <class Function, class... Arguments> Options &update(Function function, Arguments... arguments) {
        detail::check(function(options_.get(), arguments...));
        return *this;
    }

    detail::Handle<raftyard_options, raftyard_options_free> options_;
};

// The base of `Node` and `Cluster`, with the raftyard_node_ functions. Any thread can use a node. The destructor shuts
// it down, and must not run in a callback.
class BasicNode {
public:
    // Unlike the destructor, this reports a failure, and other threads may still be using the node.
    void shutdown() const {
        announce_shutdown();
        detail::check(raftyard_node_shutdown(handle()));
    }
    // Fails the requests in flight at once, unless this is a cluster. Use it if the other nodes may have stopped first.
    void shutdown_now() const {
        announce_shutdown();
        detail::check(raftyard_node_shutdown_now(handle()));
    }
    // Hands this node's leaders to other nodes, waits for that for at most `timeout`, and then shuts the node down.
    void shutdown_gracefully(std::chrono::microseconds timeout) const {
        auto microseconds = detail::microseconds(timeout);
        announce_shutdown();
        detail::check(raftyard_node_shutdown_gracefully(handle(), microseconds));
    }
    template <class Reply = Wait> auto hand_over(std::chrono::microseconds timeout, Reply reply = {}) const {
        return reply.send(raftyard_node_hand_over, handle(), detail::microseconds(timeout));
    }
    void set_draining(bool is_draining) const { detail::check(raftyard_node_set_draining(handle(), is_draining)); }
    uint16_t port() const { return raftyard_node_port(handle()); }
    void limit_snapshots(uint64_t bytes_per_second) const {
        detail::check(raftyard_node_limit_snapshots(handle(), bytes_per_second));
    }
    void replace_tls(std::string_view authorities, std::string_view certificate, std::string_view key) const {
        detail::check(raftyard_node_replace_tls(handle(), bytes(authorities), bytes(certificate), bytes(key)));
    }
    void subscribe_events(Queue::Then then) const { then.subscribe(raftyard_node_subscribe_events, handle()); }
    template <class Reply = Wait> auto statuses(bool only_unhealthy = false, Reply reply = {}) const {
        return reply.send(raftyard_node_statuses, handle(), only_unhealthy);
    }
    template <class Reply = Wait> auto metrics(Reply reply = {}) const {
        return reply.send(raftyard_node_metrics, handle());
    }
    template <class Reply = Wait>
    auto http(const std::string &method, const std::string &path, const std::string &authorization = {},
              std::string_view body = {}, Reply reply = {}) const {
        return reply.send(raftyard_node_http, handle(), detail::text(method), detail::text(path),
                          detail::text(authorization), bytes(body));
    }
    const raftyard_node *handle() const { return node_.get(); }

protected:
    // `announce` runs before each request to shut down, including that of the destructor.
    explicit BasicNode(raftyard_node *node, std::function<void()> announce = [] {})
        : node_(node, Closer{std::move(announce)}) {}

private:
    struct Closer {
        void operator()(raftyard_node *node) const {
            announce();
            raftyard_node_free(node);
        }

        std::function<void()> announce;
    };

    void announce_shutdown() const {
        if (node_) node_.get_deleter().announce();
    }

    std::unique_ptr<raftyard_node, Closer> node_;
};

} // namespace raftyard
