// Turns every callback of the library into a call of the one function that the Go package exports.

#include <raftyard.h>

typedef enum {
    OP_ACCEPTED,
    OP_APPLY,
    OP_APPLY_MEMBERSHIP,
    OP_BEGIN,
    OP_CHECKSUM,
    OP_CLEAR,
    OP_COMMIT,
    OP_DESTROY,
    OP_DURABLE,
    OP_EVENT,
    OP_FATAL,
    OP_FINISH,
    OP_FREE,
    OP_HAS_DATA,
    OP_LEADER_CHANGE,
    OP_MEASURE,
    OP_NEXT,
    OP_OPEN,
    OP_OPENED,
    OP_READ,
    OP_RECORDS,
    OP_RESTORE,
    OP_SNAPSHOT,
    OP_SPACE,
    OP_SYNC,
    OP_WRITE,
} bridge_op;

typedef struct {
    // The cgo.Handle of the Go value that receives the call.
    uintptr_t handle;
    bridge_op op;
    // Null if the callback cannot fail.
    raftyard_output *output;
    // The operation determines the types of the argument and of the place for the result.
    const void *in;
    void *out;
    size_t count;
    uint64_t group, leader, term;
    raftyard_position position;
} bridge_call;

raftyard_code bridge_open_engines(const raftyard_options *options, uintptr_t handle, raftyard_node **node);
raftyard_code bridge_open_store(const raftyard_options *options, uint64_t flags, uintptr_t handle, raftyard_node **node);
raftyard_code bridge_open_cluster(const raftyard_options *options, uint64_t flags, uintptr_t handle, raftyard_node **node);
void bridge_fill_source(raftyard_source *source, uintptr_t handle);
void bridge_fill_sink(raftyard_sink *sink, uintptr_t handle);

// The frequent calls take plain byte pointers, which need neither cgo's checks nor the copy in cBytes.

static inline void bridge_write(raftyard_output *output, const uint8_t *data, size_t size) {
    raftyard_output_write(output, raftyard_bytes_of(data, size));
}

static inline void bridge_propose(raftyard_node *node, uint64_t group, const uint8_t *command, size_t size,
                                  raftyard_reply reply) {
    raftyard_group_propose(node, group, raftyard_bytes_of(command, size), reply);
}

static inline void bridge_cluster_propose(raftyard_node *node, const uint8_t *key, size_t key_size,
                                          const uint8_t *command, size_t size, raftyard_reply reply) {
    raftyard_cluster_propose(node, raftyard_bytes_of(key, key_size), raftyard_bytes_of(command, size), reply);
}
