// Turns every callback of the library into a call of one function that the Go package exports.
#pragma once

// The module of a release contains its library. The files of a checkout use an installed library.
#ifdef RAFTYARD_BUNDLED
#include "bundled.h"
#if !__has_include("libraftyard.a")
#error "libraftyard.a is missing from this copy of the module; run go mod vendor again, and commit that file too"
#endif
#else
#include <raftyard.h>
#endif

#if RAFTYARD_ABI_VERSION < 3
#error "the installed libraftyard is older than this Go module; install the same release, and set PKG_CONFIG_PATH to it"
#endif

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
    OP_FIXTURE_COMMAND,
    OP_FIXTURE_KEY,
    OP_FIXTURE_LOSE_POWER,
    OP_FIXTURE_QUERY,
    OP_FREE,
    OP_HAS_DATA,
    OP_IS_SHORT_QUERY,
    OP_KNOWN_DAMAGE,
    OP_LEADER_CHANGE,
    OP_MEASURE,
    OP_NEXT,
    OP_OPEN,
    OP_OPENED,
    OP_READ,
    OP_RECORDS,
    OP_RESTORE,
    OP_SCAN_BACKWARD,
    OP_SCAN_FORWARD,
    OP_SNAPSHOT,
    OP_SPACE,
    OP_SYNC,
    OP_UNIT_LENGTH,
    OP_WRITE,
} bridge_op;

typedef struct {
    // The handle of the Go value that receives the call.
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

raftyard_code raftyardGoCallback(bridge_call *call);
void raftyardGoProbe(void);

// A call whose thread waits while a goroutine runs it. See relay.c.
typedef struct bridge_relayed {
    bridge_call *call;
    raftyard_code code;
    bool is_done;
    struct bridge_relayed *next;
} bridge_relayed;

raftyard_code bridge_enter_go(bridge_call *call);
void bridge_start_probe(void);
// Blocks until there is a call. Returns null when no further call will be relayed.
bridge_relayed *bridge_next_relayed(void);
void bridge_finish_relayed(bridge_relayed *relayed);

raftyard_code bridge_open_engines(const raftyard_options *options, uintptr_t handle, raftyard_node **node);
raftyard_code bridge_open_store(const raftyard_options *options, uint64_t flags, uintptr_t handle, raftyard_node **node);
raftyard_code bridge_open_cluster(const raftyard_options *options, uint64_t flags, bool has_short_queries,
                                  uintptr_t handle, raftyard_node **node);
void bridge_fill_source(raftyard_source *source, uintptr_t handle);
void bridge_fill_sink(raftyard_sink *sink, uintptr_t handle);
void bridge_stream(const raftyard_node *node, bool is_restore, uintptr_t handle, raftyard_reply reply);

typedef enum { STORAGE_PARTITIONS, STORAGE_STORE, STORAGE_ENGINES } bridge_storage_kind;

// The storage that a fixture has opened. The handle comes first, where every OP_OPEN stores it.
typedef struct {
    uintptr_t handle;
    bridge_storage_kind kind;
    uint64_t flags;
} bridge_storage;

raftyard_fixture bridge_fixture(bool has_command, bool has_query, bool has_key, bool can_lose_power);
raftyard_code bridge_check(const raftyard_fixture *fixture, uintptr_t handle, uint64_t seed, raftyard_result **report);
int bridge_recover(uintptr_t handle, raftyard_string data_dir, const raftyard_string *arguments, size_t count,
                   raftyard_result **printed);

// The token of every proposal that has a result only if it fails.
#define BRIDGE_SUBMITTED UINT64_MAX

// A proposal to a group, or to a cluster if `is_routed`. Its key and its command follow those of the previous proposal.
typedef struct {
    uint64_t token, group;
    size_t key_size, size;
    // The address of a raftyard_canceller, or 0 if the proposal has no limits. cgo would check every pointer of a batch.
    uintptr_t canceller;
    int64_t deadline_us;
    bool is_routed;
} bridge_proposal;

// Fills `limits`, and returns the reply that refers to them. Both times are on Go's clock, and a deadline of 0 is none.
static inline raftyard_reply bridge_within(raftyard_limits *limits, raftyard_reply reply, uintptr_t canceller,
                                           int64_t deadline_us, int64_t now_us) {
    *limits = (raftyard_limits){.reply = reply, .canceller = (const raftyard_canceller *)canceller};
    if (deadline_us != 0) limits->timeout_us = deadline_us > now_us ? deadline_us - now_us : -1;
    return raftyard_within(limits);
}

static inline void bridge_propose(raftyard_node *node, raftyard_queue *queue, const bridge_proposal *proposals,
                                  size_t count, const uint8_t *data, int64_t now_us) {
    for (const bridge_proposal *p = proposals; p < proposals + count; data += p->key_size + p->size, p++) {
        raftyard_limits limits;
        raftyard_reply reply = raftyard_notify(queue, p->token);
        if (p->canceller) reply = bridge_within(&limits, reply, p->canceller, p->deadline_us, now_us);

        raftyard_bytes command = raftyard_bytes_of(data + p->key_size, p->size);
        if (p->is_routed) {
            raftyard_cluster_propose(node, raftyard_bytes_of(data, p->key_size), command, reply);
        } else if (p->token == BRIDGE_SUBMITTED) {
            raftyard_group_submit(node, p->group, command, queue, p->token);
        } else {
            raftyard_group_propose(node, p->group, command, reply);
        }
    }
}

// A plain byte pointer needs neither cgo's checks nor the copy in cBytes.
static inline void bridge_write(raftyard_output *output, const uint8_t *data, size_t size) {
    raftyard_output_write(output, raftyard_bytes_of(data, size));
}

static inline bool bridge_visit(raftyard_visitor *visitor, const uint8_t *key, size_t key_size, const uint8_t *value,
                                size_t value_size) {
    return raftyard_visit_pair(visitor, raftyard_bytes_of(key, key_size), raftyard_bytes_of(value, value_size));
}
