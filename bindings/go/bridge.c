// The tables of callbacks. See bridge.h.

#include "bridge.h"

#define NOTIFY(target, ...) call_go(&(bridge_call){.handle = (uintptr_t)(target), .op = __VA_ARGS__})
#define CALL(target, ...) NOTIFY(target, __VA_ARGS__, .output = output)

// The state of an engine is its handle and this bit, which saves a call into Go after every batch.
static constexpr uintptr_t IN_MEMORY = (uintptr_t)1 << 63;
#define ENGINE(state) ((uintptr_t)(state) & ~IN_MEMORY)

static constexpr size_t CACHE_LINE_BYTES = 64;
static constexpr size_t PRELOADED_BYTES_MAX = 256;

// The library asks for the durable position after every batch, so OP_APPLY of a durable engine also returns it. The
// position is valid only for the next callback on the same thread.
static thread_local struct {
    bool is_valid;
    void *engine;
    raftyard_position position;
} last_durable;

static raftyard_code call_go(bridge_call *call) {
    last_durable.is_valid = false;
    return bridge_enter_go(call);
}

// A core has written the commands, and Go copies them next. Their cache misses overlap in this loop. It uses loads, because
// some CPUs ignore most of a burst of prefetch instructions.
static void preload(const raftyard_command *commands, size_t count) {
    for (size_t i = 0; i < count; i++) {
        const volatile uint8_t *data = commands[i].data.data;
        size_t size = commands[i].data.size < PRELOADED_BYTES_MAX ? commands[i].data.size : PRELOADED_BYTES_MAX;
        for (size_t offset = 0; offset < size; offset += CACHE_LINE_BYTES) (void)data[offset];
        if (size > 0) (void)data[size - 1];
    }
}

static void release(void *state) {
    NOTIFY(state, OP_FREE);
}

static raftyard_code source_next(void *state, size_t bytes_max, raftyard_output *output) {
    return CALL(state, OP_NEXT, .count = bytes_max);
}

static void source_on_accepted(void *state, raftyard_bytes reply) {
    NOTIFY(state, OP_ACCEPTED, .in = &reply);
}

void bridge_fill_source(raftyard_source *source, uintptr_t handle) {
    source->state = (void *)handle;
    source->next = source_next;
    source->on_accepted = source_on_accepted;
    source->free = release;
}

static raftyard_code sink_write(void *state, raftyard_bytes chunk, raftyard_output *output) {
    return CALL(state, OP_WRITE, .in = &chunk);
}

static raftyard_code sink_finish(void *state, const raftyard_install *install, raftyard_output *output) {
    return CALL(state, OP_FINISH, .in = install);
}

void bridge_fill_sink(raftyard_sink *sink, uintptr_t handle) {
    sink->state = (void *)handle;
    sink->write = sink_write;
    sink->finish = sink_finish;
    sink->free = release;
}

static raftyard_code engine_open(void *state, uint64_t group, void **result, raftyard_output *output) {
    uintptr_t handle;
    raftyard_code code = CALL(state, OP_OPEN, .group = group, .out = &handle);
    if (code != RAFTYARD_OK) return code;
    code = CALL(handle, OP_DURABLE, .out = &(raftyard_position){0, 0});
    if (code != RAFTYARD_OK && code != RAFTYARD_DECLINED) {
        NOTIFY(handle, OP_FREE);
        return code;
    }
    *result = (void *)(code == RAFTYARD_DECLINED ? handle | IN_MEMORY : handle);
    return RAFTYARD_OK;
}

static void engine_close(void *state) {
    NOTIFY(ENGINE(state), OP_FREE);
}

static raftyard_code engine_durable(void *state, raftyard_position *position, raftyard_output *output) {
    if ((uintptr_t)state & IN_MEMORY) return RAFTYARD_DECLINED;
    if (!last_durable.is_valid || last_durable.engine != state) return CALL(state, OP_DURABLE, .out = position);
    last_durable.is_valid = false;
    *position = last_durable.position;
    return RAFTYARD_OK;
}

static raftyard_code engine_apply(void *state, const raftyard_command *commands, size_t count,
                                  raftyard_output *output) {
    if ((uintptr_t)state & IN_MEMORY) return CALL(ENGINE(state), OP_APPLY, .in = commands, .count = count);
    raftyard_code code = CALL(state, OP_APPLY, .in = commands, .count = count, .out = &last_durable.position);
    last_durable.is_valid = code == RAFTYARD_OK;
    last_durable.engine = state;
    return code;
}

static raftyard_code engine_read(void *state, raftyard_bytes query, raftyard_output *output) {
    return CALL(ENGINE(state), OP_READ, .in = &query);
}

static raftyard_code engine_snapshot(void *state, raftyard_source *source, raftyard_output *output) {
    return CALL(ENGINE(state), OP_SNAPSHOT, .out = source);
}

static raftyard_code engine_restore(void *state, raftyard_sink *sink, raftyard_output *output) {
    return CALL(ENGINE(state), OP_RESTORE, .out = sink);
}

static raftyard_code engine_checksum(void *state, raftyard_source *source, raftyard_output *output) {
    return CALL(ENGINE(state), OP_CHECKSUM, .out = source);
}

static raftyard_code engine_has_data(void *state, bool *has_data, raftyard_output *output) {
    return CALL(ENGINE(state), OP_HAS_DATA, .out = has_data);
}

static raftyard_code engine_destroy(void *state, raftyard_output *output) {
    return CALL(ENGINE(state), OP_DESTROY);
}

static raftyard_code engine_on_open(void *state, raftyard_position at, const raftyard_membership *members, uint64_t term,
                                    raftyard_output *output) {
    return CALL(ENGINE(state), OP_OPENED, .position = at, .in = members, .term = term);
}

static raftyard_code engine_apply_membership(void *state, const raftyard_membership *members, raftyard_output *output) {
    return CALL(ENGINE(state), OP_APPLY_MEMBERSHIP, .in = members);
}

static void engine_on_leader_change(void *state, uint64_t leader, uint64_t term) {
    NOTIFY(ENGINE(state), OP_LEADER_CHANGE, .leader = leader, .term = term);
}

static void engine_on_fatal(void *state, raftyard_string reason) {
    NOTIFY(ENGINE(state), OP_FATAL, .in = reason);
}

static raftyard_engine_callbacks engine_table(void) {
    return (raftyard_engine_callbacks){
        .size = sizeof(raftyard_engine_callbacks),
        .release = release,
        .open = engine_open,
        .close = engine_close,
        .apply = engine_apply,
        .durable = engine_durable,
        .read = engine_read,
        .snapshot = engine_snapshot,
        .restore = engine_restore,
        .checksum = engine_checksum,
        .has_data = engine_has_data,
        .destroy = engine_destroy,
        .on_open = engine_on_open,
        .apply_membership = engine_apply_membership,
        .on_leader_change = engine_on_leader_change,
        .on_fatal = engine_on_fatal,
    };
}

raftyard_code bridge_open_engines(const raftyard_options *options, uintptr_t handle, raftyard_node **node) {
    raftyard_engine_callbacks table = engine_table();
    return raftyard_open_engines(options, &table, (void *)handle, node);
}

static raftyard_code store_open(void *state, uint64_t group, raftyard_position *position, raftyard_output *output) {
    return CALL(state, OP_OPEN, .group = group, .out = position);
}

static raftyard_code store_apply(void *state, const raftyard_batch *const *batches, size_t count,
                                 raftyard_output *output) {
    for (size_t i = 0; i < count; i++) preload(batches[i]->commands, batches[i]->count);
    return CALL(state, OP_APPLY, .in = batches, .count = count);
}

static raftyard_code store_sync(void *state, raftyard_output *output) {
    return CALL(state, OP_SYNC);
}

static raftyard_code store_destroy(void *state, uint64_t group, raftyard_output *output) {
    return CALL(state, OP_DESTROY, .group = group);
}

static raftyard_code store_read(void *state, uint64_t group, raftyard_bytes query, raftyard_output *output) {
    return CALL(state, OP_READ, .group = group, .in = &query);
}

static raftyard_code store_snapshot(void *state, uint64_t group, raftyard_source *source, raftyard_output *output) {
    return CALL(state, OP_SNAPSHOT, .group = group, .out = source);
}

static raftyard_code store_restore(void *state, uint64_t group, raftyard_bytes header, raftyard_sink *sink,
                                   raftyard_output *output) {
    return CALL(state, OP_RESTORE, .group = group, .in = &header, .out = sink);
}

static raftyard_code store_checksum(void *state, uint64_t group, raftyard_source *source, raftyard_output *output) {
    return CALL(state, OP_CHECKSUM, .group = group, .out = source);
}

static void store_on_leader_change(void *state, uint64_t group, uint64_t leader) {
    NOTIFY(state, OP_LEADER_CHANGE, .group = group, .leader = leader);
}

static raftyard_store_callbacks store_table(uint64_t flags) {
    return (raftyard_store_callbacks){
        .size = sizeof(raftyard_store_callbacks),
        .flags = flags,
        .release = release,
        .open = store_open,
        .apply = store_apply,
        .sync = store_sync,
        .destroy = store_destroy,
        .read = store_read,
        .snapshot = store_snapshot,
        .restore = store_restore,
        .checksum = store_checksum,
        .on_leader_change = store_on_leader_change,
    };
}

raftyard_code bridge_open_store(const raftyard_options *options, uint64_t flags, uintptr_t handle, raftyard_node **node) {
    raftyard_store_callbacks table = store_table(flags);
    return raftyard_open_store(options, &table, (void *)handle, node);
}

static raftyard_code partition_records(void *state, raftyard_output *output) {
    return CALL(state, OP_RECORDS);
}

static raftyard_code partition_begin(void *state, void **batch, raftyard_output *output) {
    return CALL(state, OP_BEGIN, .out = batch);
}

static raftyard_code partition_apply(void *state, const raftyard_request *command, raftyard_output *output) {
    // Reporting these from Go would cost further calls through cgo.
    struct {
        uint64_t hash, written_bytes;
    } results = {0, 0};
    raftyard_code code = CALL(state, OP_APPLY, .in = command, .out = &results);

    if (results.hash != 0) raftyard_output_report_writes(output, results.hash);
    if (results.written_bytes != 0) raftyard_output_report_written_bytes(output, results.written_bytes);
    return code;
}

static raftyard_code partition_clear(void *state, const raftyard_range *range, raftyard_output *output) {
    return CALL(state, OP_CLEAR, .in = range);
}

static raftyard_code partition_commit(void *state, const raftyard_record *records, size_t count,
                                      raftyard_output *output) {
    return CALL(state, OP_COMMIT, .in = records, .count = count);
}

static raftyard_code partition_read(void *state, const raftyard_request *query, raftyard_output *output) {
    return CALL(state, OP_READ, .in = query);
}

static raftyard_code partition_snapshot(void *state, const raftyard_range *range, raftyard_source *source,
                                        raftyard_output *output) {
    return CALL(state, OP_SNAPSHOT, .in = range, .out = source);
}

static raftyard_code partition_restore(void *state, const raftyard_range *range, raftyard_sink *sink,
                                       raftyard_output *output) {
    return CALL(state, OP_RESTORE, .in = range, .out = sink);
}

static raftyard_code partition_checksum(void *state, const raftyard_range *range, raftyard_source *source,
                                        raftyard_output *output) {
    return CALL(state, OP_CHECKSUM, .in = range, .out = source);
}

static raftyard_code partition_measure(void *state, const raftyard_range *range, uint64_t *bytes,
                                       raftyard_output *output) {
    return CALL(state, OP_MEASURE, .in = range, .out = bytes);
}

static raftyard_code partition_has_data(void *state, const raftyard_range *range, bool *has_data,
                                        raftyard_output *output) {
    return CALL(state, OP_HAS_DATA, .in = range, .out = has_data);
}

static raftyard_code partition_space(void *state, uint64_t *capacity, uint64_t *available, raftyard_output *output) {
    uint64_t *results[] = {capacity, available};
    return CALL(state, OP_SPACE, .out = results);
}

static raftyard_code partition_scan_pairs(void *state, const raftyard_range *range, bool is_backward,
                                          raftyard_visitor *visitor, raftyard_output *output) {
    return CALL(state, is_backward ? OP_SCAN_BACKWARD : OP_SCAN_FORWARD, .in = range, .out = visitor);
}

static raftyard_code partition_unit_length(void *state, raftyard_bytes key, size_t *length, raftyard_output *output) {
    return CALL(state, OP_UNIT_LENGTH, .in = &key, .out = length);
}

static raftyard_code partition_known_damage(void *state, const raftyard_range *range, raftyard_output *output) {
    return CALL(state, OP_KNOWN_DAMAGE, .in = range);
}

static bool partition_is_short_query(void *state, raftyard_bytes key, raftyard_bytes query) {
    raftyard_bytes arguments[] = {key, query};
    bool is_short = false;

    NOTIFY(state, OP_IS_SHORT_QUERY, .in = arguments, .out = &is_short);
    return is_short;
}

static void partition_on_event(void *state, const raftyard_partition_event *event) {
    NOTIFY(state, OP_EVENT, .in = event);
}

static raftyard_partition_callbacks partition_table(uint64_t flags) {
    return (raftyard_partition_callbacks){
        .size = sizeof(raftyard_partition_callbacks),
        .flags = flags,
        .release = release,
        .end = release,
        .sync = store_sync,
        .records = partition_records,
        .begin = partition_begin,
        .apply = partition_apply,
        .clear = partition_clear,
        .commit = partition_commit,
        .read = partition_read,
        .snapshot = partition_snapshot,
        .restore = partition_restore,
        .measure = partition_measure,
        .has_data = partition_has_data,
        .checksum = partition_checksum,
        .space = partition_space,
        .on_event = partition_on_event,
        .scan_pairs = partition_scan_pairs,
        .unit_length = partition_unit_length,
        .known_damage = partition_known_damage,
    };
}

raftyard_code bridge_open_cluster(const raftyard_options *options, uint64_t flags, bool has_short_queries,
                                  uintptr_t handle, raftyard_node **node) {
    raftyard_partition_callbacks table = partition_table(flags);
    // Without the callback, a read saves a call into Go.
    if (has_short_queries) table.is_short_query = partition_is_short_query;

    return raftyard_open_cluster(options, &table, (void *)handle, node);
}

static raftyard_code stream_read(void *state, uint64_t offset, size_t bytes_max, raftyard_output *output) {
    return CALL(state, OP_READ, .in = &offset, .count = bytes_max);
}

void bridge_stream(const raftyard_node *node, bool is_restore, uintptr_t handle, raftyard_reply reply) {
    raftyard_stream_callbacks table = {
        .size = sizeof table, .release = release, .write = sink_write, .read = stream_read,
    };

    if (is_restore) {
        raftyard_cluster_restore_from(node, &table, (void *)handle, reply);
    } else {
        raftyard_cluster_backup_to(node, &table, (void *)handle, reply);
    }
}

static raftyard_code fixture_open(void *state, raftyard_string directory, raftyard_output *output) {
    bridge_storage opened;
    raftyard_code code = CALL(state, OP_OPEN, .in = directory, .out = &opened);
    if (code != RAFTYARD_OK) return code;

    if (opened.kind == STORAGE_PARTITIONS) {
        raftyard_partition_callbacks table = partition_table(opened.flags);
        return raftyard_output_partition_store(output, &table, (void *)opened.handle);
    }
    if (opened.kind == STORAGE_STORE) {
        raftyard_store_callbacks table = store_table(opened.flags);
        return raftyard_output_store(output, &table, (void *)opened.handle);
    }
    raftyard_engine_callbacks table = engine_table();
    return raftyard_output_engines(output, &table, (void *)opened.handle);
}

static raftyard_code fixture_command(void *state, raftyard_bytes key, uint64_t number, raftyard_output *output) {
    return CALL(state, OP_FIXTURE_COMMAND, .in = &key, .count = number);
}

static raftyard_code fixture_query(void *state, raftyard_bytes key, raftyard_output *output) {
    return CALL(state, OP_FIXTURE_QUERY, .in = &key);
}

static raftyard_code fixture_key(void *state, uint64_t number, raftyard_output *output) {
    return CALL(state, OP_FIXTURE_KEY, .count = number);
}

static raftyard_code fixture_lose_power(void *state, raftyard_string directory, raftyard_output *output) {
    return CALL(state, OP_FIXTURE_LOSE_POWER, .in = directory);
}

raftyard_fixture bridge_fixture(bool has_command, bool has_query, bool has_key, bool can_lose_power) {
    return (raftyard_fixture){
        .size = sizeof(raftyard_fixture),
        .release = release,
        .open = fixture_open,
        .command = has_command ? fixture_command : nullptr,
        .query = has_query ? fixture_query : nullptr,
        .key = has_key ? fixture_key : nullptr,
        .lose_power = can_lose_power ? fixture_lose_power : nullptr,
    };
}

raftyard_code bridge_check(const raftyard_fixture *fixture, uintptr_t handle, uint64_t seed, raftyard_result **report) {
    return raftyard_check_storage(fixture, (void *)handle, seed, report);
}

static raftyard_code recovery_open(void *state, raftyard_output *output) {
    return fixture_open(state, "", output);
}

int bridge_recover(uintptr_t handle, raftyard_string data_dir, const raftyard_string *arguments, size_t count,
                   raftyard_result **printed) {
    return raftyard_recover(recovery_open, (void *)handle, data_dir, arguments, count, printed);
}
