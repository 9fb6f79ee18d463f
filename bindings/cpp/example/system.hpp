// Numbers, sockets and directories for the example, the tests and the benchmark.
#pragma once

#include <arpa/inet.h>
#include <netdb.h>
#include <unistd.h>

#include <charconv>
#include <filesystem>
#include <format>
#include <limits>
#include <string>
#include <system_error>

template <class Number = uint64_t> Number parse_number(std::string_view text, const std::string &name) {
    Number number = 0;
    auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), number);
    if (error == std::errc() && end == text.data() + text.size()) return number;
    Number maximum = std::numeric_limits<Number>::max();
    throw std::invalid_argument(std::format("{} must be a whole number of at most {}", name, maximum));
}

[[noreturn]] inline void throw_errno(const std::string &message) {
    throw std::system_error(errno, std::generic_category(), message);
}

// Returns the length of all files below `directory`, which may be deleted meanwhile.
inline uint64_t directory_bytes(const std::string &directory) {
    uint64_t total = 0;
    for (const auto &entry : std::filesystem::recursive_directory_iterator(directory)) {
        std::error_code error;
        uint64_t size = entry.file_size(error);
        if (!error) total += size;
    }
    return total;
}

inline sockaddr_in parse_address(const std::string &text) {
    addrinfo hints{};
    hints.ai_family = AF_INET;

    addrinfo *found = nullptr;
    size_t colon = text.find(':');
    if (colon == std::string::npos || getaddrinfo(text.substr(0, colon).c_str(), nullptr, &hints, &found) != 0) {
        throw std::invalid_argument("the address " + text + " must look like 127.0.0.1:7000, or have a known name");
    }

    sockaddr_in address = *reinterpret_cast<sockaddr_in *>(found->ai_addr);
    freeaddrinfo(found);
    address.sin_port = htons(parse_number<uint16_t>(text.substr(colon + 1), "a port"));
    return address;
}

struct Socket {
    explicit Socket(int descriptor = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)) : fd(descriptor) {
        if (fd < 0) throw_errno("cannot open a socket");
    }
    Socket(const Socket &) = delete;
    ~Socket() { close(fd); }

    // Returns the port.
    uint16_t bind(const std::string &text) const {
        sockaddr_in address = parse_address(text);
        auto *generic = reinterpret_cast<sockaddr *>(&address);
        socklen_t size = sizeof address;
        int yes = 1;
        if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) != 0 || ::bind(fd, generic, size) != 0 ||
            getsockname(fd, generic, &size) != 0) {
            throw_errno("cannot listen on " + text);
        }
        return ntohs(address.sin_port);
    }

    // Returns false if the connection has failed.
    bool send(std::string_view data) const {
        while (!data.empty()) {
            ssize_t sent = ::send(fd, data.data(), data.size(), MSG_NOSIGNAL);
            if (sent < 0) return false;
            data.remove_prefix(static_cast<size_t>(sent));
        }
        return true;
    }

    const int fd;
};

// A free loopback address, whose port the system assigns to no other socket. A node can still listen on the port,
// because both sockets set SO_REUSEADDR and this socket never listens.
struct ReservedAddress {
    Socket socket{};
    const std::string text = "127.0.0.1:" + std::to_string(socket.bind("127.0.0.1:0"));
};

// The addresses and the temporary directories of up to four nodes on this host. Their ids start at 1.
class LocalNodes {
public:
    explicit LocalNodes(const std::string &parent) : root_(parent + "/raftyard-XXXXXX") {
        if (!mkdtemp(root_.data())) throw_errno("cannot create a directory in " + parent);
    }
    ~LocalNodes() {
        std::error_code ignored;
        std::filesystem::remove_all(root_, ignored);
    }

    std::string directory(uint64_t id) const { return root_ + "/" + std::to_string(id); }
    const std::string &address(uint64_t id) const { return addresses_[id - 1].text; }
    // Returns the first nodes in the notation of the options `peers` and `initial_nodes`.
    std::string list(uint64_t count) const {
        return (count > 1 ? list(count - 1) + "," : "") + std::to_string(count) + "=" + address(count);
    }

private:
    std::string root_;
    ReservedAddress addresses_[4];
};
