// Raftyard for C++17 and later. docs/library/cpp.md has a complete program. For the ready-made store on RocksDB,
// include <raftyard/rocksdb.hpp> instead.
//
// Each method has the name and the meaning of a function or a callback in raftyard.h, which is the reference. For
// example, `Cluster::split` is raftyard_cluster_split, and `Group::read` is raftyard_group_read.
#pragma once

#include "raftyard/cluster.hpp"
#include "raftyard/groups.hpp"
#include "raftyard/recovery.hpp"
