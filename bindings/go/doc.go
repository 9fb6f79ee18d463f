// Package raftyard hosts very many Raft groups on one node. It needs cgo and libraftyard, which the module of a release
// contains. docs/library/go.md describes the installation and has a complete program, and
// docs/library/engine-contract.md has the rules for your storage.
//
// Start a node with [OpenCluster] for an ordered key space that is partitioned automatically. To manage the groups
// yourself, use [OpenStore] with one database for all groups, or [OpenEngines] with separate data for each group.
//
// # Requests
//
// Any goroutine can use a node. A method that takes a context waits without holding a thread, until the request
// completes, the context ends, or the node's own timeout expires. Every error of a request is an [*Error]. The
// arguments are copied, and the results are yours to keep.
//
// An ended context cancels its request. Once the method has returned, this node no longer sends, retries or appends the
// command. A command that is already in a log, or was forwarded to another node, may still be applied. A forwarded
// command carries the remaining time of its context, and the leader does not append it after that time.
//
// # Callbacks
//
// The methods of your storage run on the library's threads, but never on a thread that runs Raft. They may block and may
// call [Group.ProposeAsync], but must not wait for a request to their own node, or close it.
//
// An error or a panic stops the replicas that the call serves, so report an invalid command in its response instead. A
// panic is logged with its stack, and has no other effect in a callback that cannot return an error.
//
// You may keep the byte slices that a callback receives, except in Write, and in Apply with [Config.ReuseBuffers]. The
// structs [Command] and [Batch] and the lists of them are reused after Apply returns.
//
// # Compatibility
//
// Later releases may add fields to structs, so use field names in literals. An interface gets a new method only together
// with a default in the struct that its implementations embed, such as [EngineDefaults].
package raftyard
