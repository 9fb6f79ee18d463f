// A counter for group 1, both as an engine and as a store. The command "fail" fails the callback, and any other adds one.
#ifndef COUNTER_H
#define COUNTER_H

#include "check.h"

// The struct outlives its node, so it serves as the disk. It stores an index without a term.
typedef struct {
    _Atomic uint64_t value, index, members, installs, releases, destroyed;
    atomic_bool is_in_memory, is_repaired;
} counter;

typedef struct {
    counter *target;
    uint64_t value;
    size_t offset;
} transfer;

static void release(void *state) {
    check_thread();
    ((counter *)state)->releases++;
}

static raftyard_code apply(void *state, const raftyard_command *commands, size_t count, raftyard_output *output) {
    counter *self = state;
    check_thread();
    for (size_t i = 0; i < count; i++) {
        if (contains(commands[i].data, "fail") && !self->is_repaired) return raftyard_output_fail(output, "on fire");
        if (contains(commands[i].data, "deep")) use_large_stack();
        uint64_t value = ++self->value;
        self->index = commands[i].index;
        raftyard_output_respond(output, commands[i].slot, raftyard_bytes_of(&value, sizeof value));
    }
    return RAFTYARD_OK;
}

static raftyard_code durable(void *state, raftyard_position *position, raftyard_output *output) {
    counter *self = state;
    check_thread();
    position->index = self->index;
    return self->is_in_memory ? RAFTYARD_DECLINED : RAFTYARD_OK;
}

static raftyard_code query(void *state, raftyard_bytes data, raftyard_output *output) {
    uint64_t value = ((counter *)state)->value;
    return raftyard_output_write(output, raftyard_bytes_of(&value, sizeof value));
}

static transfer *new_transfer(counter *target) {
    transfer *self = malloc(sizeof *self);
    *self = (transfer){target, target->value, 0};
    return self;
}

static void free_transfer(void *state) {
    check_thread();
    free(state);
}

// Produces one byte per chunk, and declines before each.
static raftyard_code next_chunk(void *state, size_t bytes_max, raftyard_output *output) {
    transfer *self = state;
    size_t step = self->offset++;
    if (step % 2 == 0) return RAFTYARD_DECLINED;
    return raftyard_output_write(output, raftyard_bytes_of((char *)&self->value + step / 2, step < 16));
}

static raftyard_code snapshot(void *state, raftyard_source *source, raftyard_output *output) {
    *source = (raftyard_source){.state = new_transfer(state), .next = next_chunk, .free = free_transfer};
    return RAFTYARD_OK;
}

static raftyard_code write_chunk(void *state, raftyard_bytes chunk, raftyard_output *output) {
    transfer *self = state;
    memcpy((char *)&self->value + self->offset, chunk.data, chunk.size);
    self->offset += chunk.size;
    return RAFTYARD_OK;
}

static raftyard_code finish(void *state, const raftyard_install *install, raftyard_output *output) {
    transfer *self = state;
    CHECK(self->offset == sizeof self->value);
    self->target->value = self->value;
    self->target->index = install->position.index;
    self->target->installs++;
    return RAFTYARD_OK;
}

static raftyard_code restore(void *state, raftyard_sink *sink, raftyard_output *output) {
    *sink = (raftyard_sink){new_transfer(state), write_chunk, finish, free_transfer};
    return RAFTYARD_OK;
}

static raftyard_code apply_membership(void *state, const raftyard_membership *membership, raftyard_output *output) {
    if (contains(membership->context, "why")) ((counter *)state)->members = membership->count;
    return RAFTYARD_OK;
}

static raftyard_code destroy(void *state, raftyard_output *output) {
    ((counter *)state)->destroyed++;
    return RAFTYARD_OK;
}

static void close_engine(void *state) { check_thread(); }

static raftyard_code open_engine(void *state, uint64_t group, void **engine, raftyard_output *output) {
    counter *self = *engine = state;
    check_thread();
    if (self->is_in_memory) self->value = 0;
    return RAFTYARD_OK;
}

static const raftyard_engine_callbacks ENGINE = {
    .size = sizeof ENGINE, .release = release, .open = open_engine, .apply = apply, .durable = durable, .read = query,
    .snapshot = snapshot, .restore = restore, .checksum = snapshot, .destroy = destroy,
    .apply_membership = apply_membership, .close = close_engine,
};

static raftyard_code store_open(void *state, uint64_t group, raftyard_position *position, raftyard_output *output) {
    return durable(state, position, output);
}

static raftyard_code store_apply(void *state, const raftyard_batch *const *batches, size_t count,
                                 raftyard_output *output) {
    raftyard_code code = apply(state, batches[0]->commands, batches[0]->count, output);
    if (code != RAFTYARD_OK) return code;
    ((counter *)state)->index = batches[0]->position.index;
    return batches[0]->membership ? apply_membership(state, batches[0]->membership, output) : RAFTYARD_OK;
}

static raftyard_code store_sync(void *state, raftyard_output *output) { return RAFTYARD_OK; }

static raftyard_code store_destroy(void *state, uint64_t group, raftyard_output *output) {
    return destroy(state, output);
}

static raftyard_code store_read(void *state, uint64_t group, raftyard_bytes data, raftyard_output *output) {
    return query(state, data, output);
}

static raftyard_code store_snapshot(void *state, uint64_t group, raftyard_source *source, raftyard_output *output) {
    raftyard_output_write(output, raftyard_text("a header"));
    return snapshot(state, source, output);
}

static raftyard_code store_restore(void *state, uint64_t group, raftyard_bytes header, raftyard_sink *sink,
                                   raftyard_output *output) {
    CHECK(contains(header, "a header"));
    return restore(state, sink, output);
}

static const raftyard_store_callbacks STORE = {
    .size = sizeof STORE, .release = release, .open = store_open, .apply = store_apply, .sync = store_sync,
    .destroy = store_destroy, .read = store_read, .snapshot = store_snapshot, .restore = store_restore,
    .checksum = store_snapshot,
};

static bool uses_store;
static const raftyard_member FIRST = {.node = 1};

// Frees the options.
static inline raftyard_node *start(raftyard_options *options, counter *state) {
    raftyard_node *node;
    OK(uses_store ? raftyard_open_store(options, &STORE, state, &node)
                  : raftyard_open_engines(options, &ENGINE, state, &node));
    raftyard_options_free(options);
    return node;
}

static inline uint64_t value_on(raftyard_node *node) {
    RETRY(raftyard_group_read(node, 1, RAFTYARD_READ_FOLLOWER, raftyard_text(""), keep()));
    return number_in(last->data);
}

// Starts node 1 as the leader and only member of group 1.
static inline raftyard_node *start_leader(counter *state) {
    raftyard_node *node = start(options_of(1), state);
    OK(raftyard_group_create(node, 1, &FIRST, 1, 0, keep()));
    CHECK(value_on(node) == 0);
    return node;
}

#endif
