// Serves Raftyard's admin handler over HTTP: the status page, the metrics, the probes /livez and /readyz, and all
// commands of `raftyard partitions`.
#include "example.hpp"

#include <httplib.h>

namespace {

// The largest requests are the chunks of a restore.
constexpr size_t BODY_BYTES_MAX = 1 << 20;

void respond(const raftyard::Cluster &cluster, const httplib::Request &request, httplib::Response &response) try {
    auto result = cluster.http(request.method, request.target, request.get_header_value("Authorization"), request.body);

    response.status = static_cast<int>(result->number);
    response.set_content(result.data(), result->message);
} catch (const raftyard::Error &error) {
    response.status = error.code == RAFTYARD_INVALID_ARGUMENT ? 400 : 503;
    response.set_content(std::string(error.what()) + "\n", "text/plain; charset=utf-8");
}

// By default, httplib would share the port with another node that listens on it.
void reuse_only_the_address(int socket) {
    int yes = 1;
    setsockopt(socket, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
}

} // namespace

void start_admin(const raftyard::Cluster &cluster, const std::string &address) {
    auto server = std::make_shared<httplib::Server>();
    server->set_payload_max_length(BODY_BYTES_MAX).set_socket_options(reuse_only_the_address).set_tcp_nodelay(true);

    auto handler = [&cluster](const httplib::Request &request, httplib::Response &response) {
        respond(cluster, request, response);
    };
    server->Get(".*", handler).Post(".*", handler);

    sockaddr_in parsed = parse_address(address);
    if (!server->bind_to_port(inet_ntoa(parsed.sin_addr), ntohs(parsed.sin_port))) {
        throw_errno("cannot listen on " + address);
    }
    std::thread([server] { server->listen_after_bind(); }).detach();
}
