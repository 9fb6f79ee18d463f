// A cluster whose store has one counter for each key of one byte, and sends its snapshots as files.
#include "check.h"

constexpr int KEYS = 256;
constexpr int RECORDS_MAX = 1024;

typedef struct {
    uint64_t values[KEYS];
    raftyard_record records[RECORDS_MAX];
    size_t record_count;
    atomic_int splits, releases;
    // A queue with one request, which `release` polls and frees.
    raftyard_queue *queue;
} database;

// A batch, which works on a copy of the values.
typedef struct {
    database *target;
    uint64_t values[KEYS];
} transaction;

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static raftyard_staging *staging;

static bool is_before(int key, raftyard_bytes bound) {
    return bound.size > 0 && (key < bound.data[0] || (key == bound.data[0] && bound.size > 1));
}

static bool is_in(const raftyard_range *range, int key) {
    return !is_before(key, range->start) && (!range->has_end || is_before(key, range->end));
}

// Copies the values in `range`, and zeroes the others.
static void capture(database *self, const raftyard_range *range, uint64_t values[KEYS]) {
    check_thread();
    pthread_mutex_lock(&mutex);
    for (int key = 0; key < KEYS; key++) values[key] = is_in(range, key) ? self->values[key] : 0;
    pthread_mutex_unlock(&mutex);
}

static raftyard_bytes duplicate(raftyard_bytes bytes) {
    return raftyard_bytes_of(memcpy(malloc(bytes.size + 1), bytes.data, bytes.size), bytes.size);
}

static raftyard_code store(database *self, const raftyard_range *range, const uint64_t values[KEYS],
                           const raftyard_record *changes, size_t count) {
    pthread_mutex_lock(&mutex);
    for (int key = 0; key < KEYS; key++) self->values[key] = is_in(range, key) ? values[key] : self->values[key];
    for (size_t i = 0; i < count; i++) {
        raftyard_bytes key = changes[i].key;
        raftyard_record *record = self->records, *end = record + self->record_count;
        while (record < end && (record->key.size != key.size || memcmp(record->key.data, key.data, key.size))) record++;
        if (record == end) {
            CHECK(self->record_count++ < RECORDS_MAX);
            record->key = duplicate(key);
        }
        free((void *)record->value.data);
        record->value = duplicate(changes[i].value);
        record->is_deleted = changes[i].is_deleted;
    }
    pthread_mutex_unlock(&mutex);
    return RAFTYARD_OK;
}

static raftyard_code records(void *state, raftyard_output *output) {
    database *self = state;
    pthread_mutex_lock(&mutex);
    for (raftyard_record *record = self->records; record < self->records + self->record_count; record++) {
        if (!record->is_deleted) raftyard_output_add_record(output, record->key, record->value);
    }
    pthread_mutex_unlock(&mutex);
    return RAFTYARD_OK;
}

static raftyard_code begin(void *state, void **batch, raftyard_output *output) {
    transaction *self = *batch = malloc(sizeof *self);
    capture(self->target = state, &(raftyard_range){0}, self->values);
    return RAFTYARD_OK;
}

static raftyard_code apply(void *batch, const raftyard_request *command, raftyard_output *output) {
    CHECK(is_in(&command->range, command->key.data[0]) && command->position.index > 0);
    if (command->is_checked && contains(command->data, "typo")) {
        return raftyard_output_fail_as(output, RAFTYARD_STORE_BAD_COMMAND, "a typo");
    }

    uint64_t value = ++((transaction *)batch)->values[command->key.data[0]];
    OK(raftyard_output_report_writes(output, value));
    return raftyard_output_write(output, raftyard_bytes_of(&value, sizeof value));
}

static raftyard_code clear(void *batch, const raftyard_range *range, raftyard_output *output) {
    for (int key = 0; key < KEYS; key++) ((transaction *)batch)->values[key] *= !is_in(range, key);
    return RAFTYARD_OK;
}

static raftyard_code commit(void *batch, const raftyard_record *changes, size_t count, raftyard_output *output) {
    transaction *self = batch;
    return store(self->target, &(raftyard_range){0}, self->values, changes, count);
}

static raftyard_code sync_nothing(void *state, raftyard_output *output) { return RAFTYARD_OK; }

static raftyard_code query(void *state, const raftyard_request *request, raftyard_output *output) {
    if (contains(request->data, "fail")) return raftyard_output_fail(output, "a bad sector");
    if (contains(request->data, "typo")) return raftyard_output_fail_as(output, RAFTYARD_STORE_BAD_QUERY, "a typo");
    uint64_t values[KEYS];
    capture(state, &request->range, values);
    return raftyard_output_write(output, raftyard_bytes_of(&values[request->key.data[0]], sizeof *values));
}

static raftyard_code scan_pairs(void *state, const raftyard_range *range, bool is_backward, raftyard_visitor *visitor,
                                raftyard_output *output) {
    uint64_t values[KEYS];
    capture(state, range, values);

    for (int i = 0; i < KEYS; i++) {
        uint8_t key = is_backward ? KEYS - 1 - i : i;
        raftyard_bytes value = raftyard_bytes_of(&values[key], sizeof *values);
        if (values[key] > 0 && !raftyard_visit_pair(visitor, raftyard_bytes_of(&key, 1), value)) break;
    }
    return RAFTYARD_OK;
}

static raftyard_code snapshot(void *state, const raftyard_range *range, raftyard_source *source,
                              raftyard_output *output) {
    uint64_t values[KEYS];
    capture(state, range, values);
    char directory[] = "snapshot-XXXXXX";
    FORMAT(path, "%s/values", mkdtemp(directory));
    FILE *file = fopen(path, "w");
    CHECK(file && fwrite(values, sizeof values, 1, file) == 1 && fclose(file) == 0);
    return raftyard_output_send_files(output, directory);
}

static raftyard_code finish(void *state, const raftyard_install *install, raftyard_output *output) {
    uint64_t values[KEYS];
    FORMAT(path, "%s/values", install->directory);
    FILE *file = fopen(path, "r");
    CHECK(file && fread(values, sizeof values, 1, file) == 1 && fclose(file) == 0);
    return store(state, &install->replaced, values, install->records, install->record_count);
}

static raftyard_code restore(void *state, const raftyard_range *range, raftyard_sink *sink, raftyard_output *output) {
    *sink = (raftyard_sink){.state = state, .finish = finish};
    return raftyard_output_receive_files(output, staging, nullptr, 0);
}

static raftyard_code measure(void *state, const raftyard_range *range, uint64_t *bytes, raftyard_output *output) {
    use_large_stack();
    *bytes = 77;
    return RAFTYARD_OK;
}

static raftyard_code has_data(void *state, const raftyard_range *range, bool *found, raftyard_output *output) {
    uint64_t values[KEYS];
    capture(state, range, values);
    for (int key = 0; key < KEYS; key++) *found |= values[key] > 0;
    return RAFTYARD_OK;
}

static void on_event(void *state, const raftyard_partition_event *event) {
    ((database *)state)->splits += event->kind == RAFTYARD_PARTITION_SPLIT && contains(event->right->range.start, "m");
}

static void release(void *state) {
    database *self = state;
    if (self->queue) {
        CHECK(next_result(self->queue)->code != RAFTYARD_OK);
        raftyard_queue_free(self->queue);
    }
    self->releases++;
}

static const raftyard_partition_callbacks CALLBACKS = {
    .size = sizeof CALLBACKS, .release = release, .records = records, .begin = begin, .apply = apply,
    .clear = clear, .commit = commit, .end = free, .sync = sync_nothing, .read = query, .snapshot = snapshot,
    .restore = restore, .measure = measure, .has_data = has_data, .checksum = snapshot, .on_event = on_event,
    .scan_pairs = scan_pairs,
};

// Starts a node that waits for the node `founder` to create the cluster.
static raftyard_node *open_node(uint64_t id, uint64_t founder, database *state) {
    raftyard_options *options = options_of(id);
    OK(raftyard_options_set(options, "join", address_of(founder)));
    OK(raftyard_options_set(options, "policy_interval", "200ms"));
    OK(raftyard_options_set(options, "request_timeout", "2m"));
    raftyard_node *node;
    OK(raftyard_open_cluster(options, &CALLBACKS, state, &node));
    OK(raftyard_options_set_group(options, 0, "witness", "true"));
    FAILS(raftyard_open_cluster(options, &CALLBACKS, &(database){0}, &(raftyard_node *){0}), RAFTYARD_INVALID_OPTION,
          "options of groups");
    FAILS(raftyard_group_set_option(node, 0, "witness", "true"), RAFTYARD_UNSUPPORTED, "the cluster manages");
    raftyard_options_free(options);
    return node;
}

// Like `open_node`, but the founder also creates the cluster.
static raftyard_node *start(uint64_t id, uint64_t founder, database *state) {
    raftyard_node *node = open_node(id, founder, state);
    FORMAT(nodes, "%d=%s/east", (int)id, address_of(id));
    if (id == founder) OK(raftyard_cluster_create(node, nodes, keep()));
    return node;
}

static uint64_t value_of(raftyard_node *node, const char *key) {
    RETRY(raftyard_cluster_read(node, raftyard_text(key), raftyard_text(""), keep()));
    return number_in(last->data);
}

static void a_cluster_splits_merges_grows_restarts_and_is_restored(void) {
    static database states[3];
    raftyard_bytes a = raftyard_text("a"), m = raftyard_text("m"), z = raftyard_text("z");
    raftyard_node *first = start(1, 1, &states[0]), *second = start(2, 1, &states[1]);
    OK(raftyard_cluster_propose(first, a, a, keep()));
    for (int i = 0; i < 2; i++) RETRY(raftyard_cluster_propose_with_id(first, m, z, z, keep()));
    RETRY(raftyard_cluster_split(first, m, keep()));
    CHECK(last->count == 2 && contains(last->partitions[0]->range.end, "m") && !last->partitions[1]->range.has_end);
    EVENTUALLY(states[0].splits == 1 && raftyard_cluster_split(first, m, keep()) == RAFTYARD_EXISTS);
    FAILS(raftyard_cluster_read(first, a, raftyard_text("fail"), keep()), RAFTYARD_MACHINE_FAILED, "a bad sector");
    FAILS(raftyard_cluster_read(first, a, raftyard_text("typo"), keep()), RAFTYARD_INVALID_ARGUMENT, "a typo");
    FAILS(raftyard_group_close(first, 2, keep()), RAFTYARD_UNSUPPORTED, "the cluster manages");
    FAILS(raftyard_cluster_set_option(first, "cores", "2", keep()), RAFTYARD_INVALID_OPTION, "shared setting");
    RETRY(raftyard_cluster_merge(first, a, keep()));

    OK(raftyard_cluster_add_node(first, 2, address_of(2), nullptr, keep()));
    EVENTUALLY(raftyard_cluster_status(second, keep()) == RAFTYARD_OK && last->cluster->is_settled &&
               last->cluster->partitions[0]->membership->count == 2 && last->cluster->partitions[0]->bytes > 0);
    CHECK(last->cluster->partition_count == 1 && strcmp(last->cluster->nodes[0]->zone, "east") == 0);
    raftyard_node_free(second);
    CHECK(states[1].values['z'] == 1 && states[1].releases == 1);
    second = start(2, 1, &states[1]);
    OK(raftyard_cluster_propose_exactly_once(second, a, a, keep()));
    EVENTUALLY(raftyard_cluster_verify(second, a, keep()) == RAFTYARD_OK && last->comparison->unverified_count == 0);
    CHECK(last->comparison->differing_count == 0);
    RETRY(raftyard_cluster_command(first, "balancing pause", keep()));
    OK(raftyard_node_http(first, "POST", "/command", nullptr, raftyard_text("balancing resume"), keep()));
    CHECK(last->number == 403);
    OK(raftyard_node_http(second, "GET", "/livez", nullptr, raftyard_text(""), keep()));
    CHECK(last->number == 200);
    EVENTUALLY(raftyard_node_http(second, "GET", "/readyz", nullptr, raftyard_text(""), keep()) == RAFTYARD_OK &&
               last->number == 200);

    RETRY(raftyard_cluster_backup(first, "backup", keep()));
    CHECK(last->backup->is_checked && last->backup->checked_partitions == 1);
    CHECK(!last->backup->is_from_one_moment && strstr(last->backup->consistency, "are cheap"));
    raftyard_node *restored = start(3, 3, &states[2]);
    RETRY(raftyard_cluster_cancel_restore(restored, keep()));
    RETRY(raftyard_cluster_restore(restored, "backup", keep()));
    CHECK(value_of(restored, "a") == 2 && value_of(restored, "z") == 1);
    raftyard_node_free(restored);

    // A request in a queue that is not polled does not keep the store open.
    raftyard_node_free(first);
    OK(raftyard_queue_new(&states[1].queue));
    OK(raftyard_cluster_propose(second, a, a, raftyard_notify(states[1].queue, 7)));
    OK(raftyard_node_shutdown(second));
    CHECK(states[1].releases == 2);
    raftyard_node_free(second);
}

static void an_empty_node_gets_its_id_from_the_cluster(void) {
    static database states[2];
    raftyard_node *member = start(1, 1, &states[0]);
    raftyard_node *added = open_node(0, 1, &states[1]);
    CHECK(raftyard_node_port(added) == raftyard_node_port(member) - 1);
    raftyard_bytes a = raftyard_text("a");
    FAILS(raftyard_cluster_propose(added, a, a, keep()), RAFTYARD_NOT_READY, "no id");

    FORMAT(command, "add %s", address_of(0));
    OK(raftyard_cluster_command(member, command, keep()));
    uint64_t id;
    OK(raftyard_node_wait_for_id(added, &id));
    CHECK(id == 2);
    OK(raftyard_cluster_propose_exactly_once(added, a, a, keep()));
    OK(raftyard_node_statuses(added, false, keep()));

    raftyard_node_free(added);
    CHECK(states[1].releases == 1);
    raftyard_node_free(member);
}

static void scans_and_deletions_cross_partitions(void) {
    static database state;
    raftyard_node *node = start(1, 1, &state);
    for (const char *key = "abyz"; *key; key++) {
        OK(raftyard_cluster_propose_exactly_once(node, raftyard_bytes_of(key, 1), raftyard_text(""), keep()));
    }
    EVENTUALLY(raftyard_cluster_split(node, raftyard_text("m"), keep()) == RAFTYARD_EXISTS);

    EVENTUALLY(raftyard_cluster_status(node, keep()) == RAFTYARD_OK && last->cluster->format >= 4);
    raftyard_bytes a = raftyard_text("a"), id = raftyard_text("id");
    FAILS(raftyard_cluster_propose(node, a, raftyard_text("typo"), keep()), RAFTYARD_COMMAND_FAILED, "a typo");
    CHECK(!last->is_outcome_unknown && !last->is_retryable);

    raftyard_range all = {0};
    raftyard_result *first;
    OK(raftyard_cluster_scan_page(node, all, true, SIZE_MAX, raftyard_wait(&first)));
    const raftyard_page *page = first->page;
    CHECK(page->count == 2 && contains(page->pairs[0].key, "z") && number_in(page->pairs[0].value) == 1);

    OK(raftyard_cluster_scan_page(node, page->rest, true, 1, keep()));
    CHECK(last->page->count == 1 && contains(last->page->pairs[0].key, "b") && last->page->has_rest);
    raftyard_result_free(first);

    raftyard_range without_flag = {.start = raftyard_text("a"), .end = raftyard_text("b")};
    FAILS(raftyard_cluster_delete_range(node, without_flag, keep()), RAFTYARD_INVALID_ARGUMENT, "has_end");
    FAILS(raftyard_cluster_scan_page(node, without_flag, false, 1, keep()), RAFTYARD_INVALID_ARGUMENT, "has_end");

    raftyard_range middle = {raftyard_text("b"), raftyard_text("z"), true};
    raftyard_limits generous = {.reply = keep(), .timeout_us = 600000000};
    OK(raftyard_cluster_delete_range(node, middle, raftyard_within(&generous)));
    CHECK(value_of(node, "a") == 1 && value_of(node, "b") == 0 && value_of(node, "y") == 0);

    OK(raftyard_cluster_scan_page(node, (raftyard_range){.start = raftyard_text("m")}, false, SIZE_MAX, keep()));
    CHECK(last->page->count == 1 && !last->page->has_rest && last->page->rest.has_end);

    OK(raftyard_cluster_propose_with_id(node, id, a, raftyard_text("first"), keep()));
    FAILS(raftyard_cluster_propose_with_id(node, id, a, a, keep()), RAFTYARD_REQUEST_ID_REUSED, "applied");
    CHECK(value_of(node, "a") == 2);

    middle.end.data = nullptr;
    FAILS(raftyard_cluster_delete_range(node, middle, keep()), RAFTYARD_INVALID_ARGUMENT, "range.end");
    raftyard_node_free(node);
}

typedef struct {
    uint8_t data[1 << 16];
    size_t size;
    atomic_int releases;
    // If this is set, a write cancels its own request.
    raftyard_canceller *canceller;
} archive;

static raftyard_code write_archive(void *state, raftyard_bytes chunk, raftyard_output *output) {
    archive *self = state;
    check_thread();
    if (self->canceller) {
        OK(raftyard_canceller_cancel(self->canceller));
        // The pause only gives a faulty library the time to return too early.
        usleep(100000);
    }

    if (chunk.size > sizeof self->data - self->size) return raftyard_output_fail(output, "the archive is full");
    memcpy(self->data + self->size, chunk.data, chunk.size);
    self->size += chunk.size;
    return RAFTYARD_OK;
}

// Returns only one byte at a time.
static raftyard_code read_archive(void *state, uint64_t offset, size_t bytes_max, raftyard_output *output) {
    archive *self = state;
    return raftyard_output_write(output, raftyard_bytes_of(self->data + offset, offset < self->size));
}

static void release_archive(void *state) { ((archive *)state)->releases++; }

static void a_backup_is_streamed_and_its_stream_is_always_released(void) {
    static database states[2];
    static archive copy, full = {.size = sizeof full.data}, cancelled;
    raftyard_stream_callbacks stream = {sizeof stream, release_archive, write_archive, read_archive};
    raftyard_node *node = start(1, 1, &states[0]), *restored = start(2, 2, &states[1]);
    OK(raftyard_cluster_propose(node, raftyard_text("a"), raftyard_text(""), keep()));

    OK(raftyard_cluster_backup_to(node, &stream, &copy, keep()));
    CHECK(last->backup->partitions == 1 && last->backup->identity != 0 && copy.releases == 1);
    FAILS(raftyard_cluster_backup_to(node, &stream, &full, keep()), RAFTYARD_STORAGE, "the archive is full");
    FAILS(raftyard_cluster_backup_to(nullptr, &stream, &full, keep()), RAFTYARD_INVALID_ARGUMENT, "null");
    CHECK(full.releases == 2);

    OK(raftyard_canceller_new(&cancelled.canceller));
    raftyard_limits limits = {.reply = keep(), .canceller = cancelled.canceller};
    CHECK(raftyard_cluster_backup_to(node, &stream, &cancelled, raftyard_within(&limits)) == RAFTYARD_INTERRUPTED);
    CHECK(cancelled.releases == 1);
    raftyard_canceller_free(cancelled.canceller);

    FAILS(raftyard_cluster_restore_from(restored, &stream, &cancelled, keep()), RAFTYARD_STORAGE, "incomplete");
    OK(raftyard_cluster_restore_from(restored, &stream, &copy, keep()));
    CHECK(value_of(restored, "a") == 1 && copy.releases == 2);

    raftyard_node_free(node);
    raftyard_node_free(restored);
}

static raftyard_code open_stopped(void *state, raftyard_output *output) {
    return state ? raftyard_output_partition_store(output, &CALLBACKS, state) : raftyard_output_fail(output, "no disk");
}

// Runs a step of the recovery of node 1.
static int recover(database *state, raftyard_string *arguments) {
    size_t count = 0;
    while (arguments[count]) count++;

    FORMAT(directory, "%s-1", current_test);
    return raftyard_recover(open_stopped, state, directory, arguments, count, keep().result);
}

static void a_cluster_is_rebuilt_from_a_stopped_node(void) {
    static database state;
    raftyard_node *node = start(1, 1, &state);
    OK(raftyard_cluster_propose(node, raftyard_text("a"), raftyard_text(""), keep()));
    raftyard_node_free(node);

    raftyard_string inspect[] = {"inspect", "--new-id=2", "--address", address_of(2), "--out=survivor", nullptr};
    CHECK(recover(nullptr, inspect) == 1 && strstr(last->message, "no disk"));
    CHECK(recover(nullptr, (raftyard_string[]){"mend", nullptr}) == 2);
    CHECK(raftyard_recover(nullptr, nullptr, nullptr, nullptr, 0, keep().result) == 2 && strstr(last->message, "null"));

    CHECK(recover(&state, inspect) == 0 && state.releases == 2);
    CHECK(recover(nullptr, (raftyard_string[]){"plan", "survivor", "--out=plan", nullptr}) == 0 && last->data.size > 0);
    CHECK(recover(&state, (raftyard_string[]){"apply", "plan", "--yes", nullptr}) == 0 && state.releases == 3);

    node = open_node(2, 2, &state);
    CHECK(value_of(node, "a") == 1);
    raftyard_node_free(node);
}

static void *create_with_a_missing_node(void *node) {
    FORMAT(nodes, "1=%s,2=%s", address_of(1), address_of(2));
    CHECK(raftyard_cluster_create(node, nodes, raftyard_wait(nullptr)) != RAFTYARD_OK);
    return nullptr;
}

static void a_shutdown_ends_a_blocking_request(void) {
    static database state;
    raftyard_node *node = start(1, 2, &state);
    pthread_t thread;
    CHECK(pthread_create(&thread, nullptr, create_with_a_missing_node, node) == 0);
    // The checks also hold if the request starts after this pause.
    usleep(200000);
    OK(raftyard_node_shutdown(node));
    CHECK(pthread_join(thread, nullptr) == 0 && state.releases == 1);
    raftyard_node_free(node);
}

static void *propose_until_cancelled(void *arguments) {
    void **handles = arguments;
    raftyard_bytes a = raftyard_text("a");
    raftyard_limits limits = {.reply = raftyard_wait(nullptr), .canceller = handles[1]};

    FAILS(raftyard_cluster_propose(handles[0], a, a, raftyard_within(&limits)), RAFTYARD_INTERRUPTED, "cancelled");
    return nullptr;
}

static void expired_and_cancelled_requests_are_never_applied(void) {
    static database state;
    raftyard_bytes a = raftyard_text("a");
    raftyard_queue *queue;
    raftyard_canceller *canceller;
    OK(raftyard_queue_new(&queue));
    OK(raftyard_canceller_new(&canceller));

    // Requests wait until the cluster is created.
    raftyard_node *node = open_node(1, 1, &state);
    pthread_t thread;
    void *handles[] = {node, canceller};
    CHECK(pthread_create(&thread, nullptr, propose_until_cancelled, handles) == 0);

    raftyard_limits blocking = {.reply = keep(), .timeout_us = 20000};
    CHECK(raftyard_cluster_propose(node, a, a, raftyard_within(&blocking)) == RAFTYARD_TIMED_OUT);
    CHECK(!last->is_outcome_unknown);
    blocking.reply = keep();
    FAILS(raftyard_cluster_status(node, raftyard_within(&blocking)), RAFTYARD_TIMED_OUT, "deadline");

    raftyard_limits expiring = {.reply = raftyard_notify(queue, RAFTYARD_TIMED_OUT), .timeout_us = 1};
    raftyard_limits cancelled = {raftyard_notify(queue, RAFTYARD_INTERRUPTED), INT64_MAX, canceller};
    OK(raftyard_cluster_propose(node, a, a, raftyard_within(&expiring)));
    OK(raftyard_cluster_propose(node, a, a, raftyard_within(&cancelled)));
    OK(raftyard_cluster_status(node, raftyard_within(&cancelled)));
    OK(raftyard_canceller_cancel(canceller));
    CHECK(pthread_join(thread, nullptr) == 0);
    raftyard_canceller_free(canceller);

    // The queue is first polled when its requests could succeed. Each token is the expected code.
    FORMAT(nodes, "1=%s", address_of(1));
    OK(raftyard_cluster_create(node, nodes, keep()));
    CHECK(value_of(node, "a") == 0);
    for (int i = 0; i < 3; i++) {
        const raftyard_result *result = next_result(queue);
        CHECK(result->code == (raftyard_code)result->token);
    }

    raftyard_limits generous = {.reply = keep(), .timeout_us = 100000000};
    OK(raftyard_cluster_propose(node, a, a, raftyard_within(&generous)));
    CHECK(number_in(last->data) == 1);

    generous.reply = raftyard_within(&generous);
    FAILS(raftyard_cluster_status(node, generous.reply), RAFTYARD_INVALID_ARGUMENT, "limits->reply");
    FAILS(raftyard_cluster_status(node, raftyard_within(nullptr)), RAFTYARD_INVALID_ARGUMENT, "null");

    raftyard_node_free(node);
    raftyard_queue_free(queue);
}

static void free_database(void *state) {
    database *self = state;
    for (size_t i = 0; i < self->record_count; i++) {
        free((void *)self->records[i].key.data);
        free((void *)self->records[i].value.data);
    }
    free(self);
}

static raftyard_code open_database(void *callbacks, raftyard_string directory, raftyard_output *output) {
    return raftyard_output_partition_store(output, callbacks, calloc(1, sizeof(database)));
}

static raftyard_code one_byte_key(void *state, uint64_t number, raftyard_output *output) {
    return raftyard_output_write(output, raftyard_bytes_of(&(uint8_t){number % 8}, 1));
}

static raftyard_code clear_nothing(void *batch, const raftyard_range *range, raftyard_output *output) {
    return RAFTYARD_OK;
}

static void the_kit_accepts_the_store_unless_it_never_clears(void) {
    raftyard_partition_callbacks callbacks = CALLBACKS;
    callbacks.release = free_database;
    // This store writes a file for each checksum, and the kit would ask for thousands of them.
    callbacks.checksum = nullptr;
    raftyard_fixture fixture = {
        .size = sizeof fixture, .flags = RAFTYARD_FIXTURE_IN_MEMORY, .open = open_database, .key = one_byte_key,
    };

    raftyard_result *report;
    OK(raftyard_check_storage(&fixture, &callbacks, 1, &report));
    CHECK(report->number == 5 && strstr(report->message, "skipped: checksums"));
    CHECK(!strstr(report->message, "snapshots"));
    raftyard_result_free(report);

    callbacks.clear = clear_nothing;
    FAILS(raftyard_check_storage(&fixture, &callbacks, 1, &report), RAFTYARD_MACHINE_FAILED, "broken rule: 8.");
    CHECK(report == nullptr);

    callbacks.clear = nullptr;
    FAILS(raftyard_check_storage(&fixture, &callbacks, 1, nullptr), RAFTYARD_MACHINE_FAILED, "clear must not be null");
}

int main(void) {
    OK(raftyard_staging_new("staging", &staging));
    RUN(the_kit_accepts_the_store_unless_it_never_clears);
    RUN(a_cluster_splits_merges_grows_restarts_and_is_restored);
    RUN(an_empty_node_gets_its_id_from_the_cluster);
    RUN(scans_and_deletions_cross_partitions);
    RUN(a_backup_is_streamed_and_its_stream_is_always_released);
    RUN(a_cluster_is_rebuilt_from_a_stopped_node);
    RUN(a_shutdown_ends_a_blocking_request);
    RUN(expired_and_cancelled_requests_are_never_applied);
    raftyard_staging_free(staging);
}
