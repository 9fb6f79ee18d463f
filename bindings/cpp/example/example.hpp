// A range-partitioned key-value database on RocksDB.
#pragma once

#include "system.hpp"

#include <raftyard.hpp>

// A command is one of these bytes, followed by a value. Its response is empty, or describes why it is invalid.
enum CommandKind : char { PUT = 'p', APPEND = 'a', DELETE = 'd' };

// database.cpp
raftyard::Options node_options(uint64_t id, const std::string &directory, uint64_t split_bytes);
raftyard::Cluster open_node(const raftyard::Options &options, const std::string &directory);
int recover_node(const std::string &directory, const std::vector<std::string> &arguments);

// protocol.cpp
// Returns the text that follows `ok` in the reply to a request, or throws. Only `backup` and `restore` use the file.
std::string execute(const raftyard::Cluster &cluster, std::string_view line, const std::string &backup_file = "");
// Serves one connection until the client closes it.
void serve(const raftyard::Cluster &cluster, const std::string &backup_file, const Socket &client);

// admin.cpp
// Serves operators on other threads, until the process exits.
void start_admin(const raftyard::Cluster &cluster, const std::string &address);

// demo.cpp
void run_demo();
