// Mistakes that must not lose data silently, and the end of a node's life.
#include "counter.h"

static raftyard_node *start_with(raftyard_options *options, raftyard_engine_callbacks callbacks, counter *state) {
    raftyard_node *node;
    OK(raftyard_open_engines(options, &callbacks, state, &node));
    raftyard_options_free(options);
    OK(raftyard_group_create(node, 1, &FIRST, 1, 0, keep()));
    CHECK(value_on(node) == 0);
    return node;
}

// Frees the node.
static void check_failure(raftyard_node *node, const char *text) {
    EVENTUALLY(raftyard_group_status(node, 1, keep()) == RAFTYARD_OK && strstr(last->groups[0]->failure, text));
    raftyard_node_free(node);
}

static raftyard_code (*mistake)(raftyard_output *output);

static raftyard_code next_with_mistake(void *state, size_t bytes_max, raftyard_output *output) {
    return ((transfer *)state)->offset++ == 0 ? mistake(output) : RAFTYARD_OK;
}

static raftyard_code snapshot_with_mistake(void *state, raftyard_source *source, raftyard_output *output) {
    *source = (raftyard_source){.state = new_transfer(state), .next = next_with_mistake, .free = free_transfer};
    return RAFTYARD_OK;
}

static void check_export_fails(raftyard_code (*first_chunk)(raftyard_output *output), const char *text) {
    raftyard_engine_callbacks callbacks = ENGINE;
    callbacks.snapshot = snapshot_with_mistake;
    mistake = first_chunk;
    raftyard_node *node = start_with(options_of(1), callbacks, &(counter){0});
    CHECK(raftyard_group_export(node, 1, "export", keep()) != RAFTYARD_OK);
    check_failure(node, text);
}

static raftyard_code send_files(raftyard_output *output) {
    return raftyard_output_send_files(output, mkdtemp((char[]){"files-XXXXXX"}));
}

static raftyard_code write_and_decline(raftyard_output *output) {
    raftyard_output_write(output, raftyard_text("data"));
    return RAFTYARD_DECLINED;
}

static raftyard_code write_and_send(raftyard_output *output) {
    raftyard_output_write(output, raftyard_text("data"));
    return send_files(output);
}

static raftyard_code send_twice(raftyard_output *output) {
    send_files(output);
    return send_files(output);
}

static raftyard_code fail_group(raftyard_output *output) { return raftyard_output_fail_group(output, 1, "on fire"); }

static raftyard_code return_minus_one(raftyard_output *output) { return -1; }

static void minus_one_fails_a_callback(void) { check_export_fails(return_minus_one, "code -1"); }

static void a_declined_chunk_is_not_dropped(void) { check_export_fails(write_and_decline, "then declined"); }

static void bytes_next_to_files_are_not_dropped(void) { check_export_fails(write_and_send, "bytes and files"); }

static void the_first_of_two_directories_is_not_dropped(void) { check_export_fails(send_twice, "one directory"); }

static void failing_a_group_fails_a_callback_without_batches(void) { check_export_fails(fail_group, "on fire"); }

static void a_durable_engine_cannot_become_an_engine_in_memory(void) {
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    state.is_in_memory = true;
    CHECK(raftyard_group_propose(node, 1, raftyard_text(""), keep()) != RAFTYARD_OK);
    check_failure(node, "only sometimes");
}

static void an_engine_in_memory_must_be_able_to_load_its_snapshots(void) {
    raftyard_engine_callbacks callbacks = {sizeof callbacks, .open = open_engine, .apply = apply, .snapshot = snapshot};
    raftyard_options *options = options_of(1);
    raftyard_node *node;
    FAILS(raftyard_open_engines(options, &callbacks, nullptr, &node), RAFTYARD_INVALID_ARGUMENT, "needs restore");
    raftyard_options_free(options);
}

static void unknown_flags_are_rejected(void) {
    raftyard_store_callbacks callbacks = STORE;
    callbacks.flags = 1ULL << 63;
    raftyard_options *options = options_of(1);
    raftyard_node *node;
    FAILS(raftyard_open_store(options, &callbacks, &(counter){0}, &node), RAFTYARD_INVALID_ARGUMENT, "unknown bits");
    raftyard_options_free(options);
}

static void a_node_that_requires_tls_does_not_start_without_certificates(void) {
    raftyard_options *options = options_of(1);
    raftyard_node *node;
    OK(raftyard_options_set(options, "tls_mode", "require"));
    FAILS(raftyard_open_engines(options, &ENGINE, &(counter){0}, &node), RAFTYARD_INVALID_OPTION, "no certificates");
    raftyard_options_free(options);
}

static void snapshots_cannot_be_limited_to_zero(void) {
    raftyard_node *node = start(options_of(1), &(counter){0});
    FAILS(raftyard_node_limit_snapshots(node, 0), RAFTYARD_INVALID_ARGUMENT, "stop all snapshots");
    raftyard_node_free(node);
}

static void a_stopped_node_rejects_subscriptions(void) {
    raftyard_node *node = start(options_of(1), &(counter){0});
    raftyard_queue *queue;
    OK(raftyard_queue_new(&queue));
    OK(raftyard_node_shutdown(node));
    FAILS(raftyard_node_subscribe_events(node, queue, 0), RAFTYARD_STOPPED, "shut down");
    FAILS(raftyard_node_subscribe_calls(node, queue, 0), RAFTYARD_STOPPED, "shut down");
    raftyard_queue_free(queue);
    raftyard_node_free(node);
}

static void both_kinds_of_creation_have_an_unknown_outcome_at_a_shutdown(void) {
    raftyard_node *node = start(options_of(1), &(counter){0});
    OK(raftyard_node_shutdown(node));
    CHECK(raftyard_group_create(node, 1, &FIRST, 1, 0, keep()) && last->is_outcome_unknown);
    CHECK(raftyard_group_create_or_join(node, 1, &FIRST.node, 1, 0, keep()) && last->is_outcome_unknown);
    raftyard_node_free(node);
}

static void release_on_main_thread(void *state) {
    CHECK(gettid() == getpid());
    release(state);
}

static void a_failed_start_and_a_shutdown_call_release_on_their_thread(void) {
    raftyard_engine_callbacks callbacks = ENGINE;
    callbacks.release = release_on_main_thread;
    counter state = {0};
    raftyard_node *first = start_with(options_of(1), callbacks, &state), *second;
    raftyard_options *options = options_of(2);
    OK(raftyard_options_set(options, "listen", address_of(1)));
    CHECK(raftyard_open_engines(options, &callbacks, &state, &second) == RAFTYARD_IN_USE && state.releases == 1);
    raftyard_options_free(options);
    raftyard_node_free(first);
    CHECK(state.releases == 2);
}

static void hang(void *state) { EVENTUALLY(((counter *)state)->is_repaired); }

static void release_follows_a_callback_that_outlasts_the_shutdown(void) {
    raftyard_engine_callbacks callbacks = ENGINE;
    callbacks.close = hang;
    raftyard_options *options = options_of(2);
    OK(raftyard_options_set(options, "engine_close_timeout", "50ms"));
    // The handle stays allocated if `release` has not returned yet.
    static raftyard_node *node;
    static counter state;
    OK(raftyard_open_engines(options, &callbacks, &state, &node));
    raftyard_options_free(options);
    OK(raftyard_group_create(node, 1, &(raftyard_member){.node = 2}, 1, 0, keep()));
    CHECK(raftyard_node_shutdown(node) == RAFTYARD_ENGINE_TIMED_OUT && state.releases == 0);
    state.is_repaired = true;
    EVENTUALLY(state.releases == 1);
    raftyard_node_free(node);
}

int main(void) {
    RUN(a_failed_start_and_a_shutdown_call_release_on_their_thread);
    RUN(release_follows_a_callback_that_outlasts_the_shutdown);
    RUN(minus_one_fails_a_callback);
    RUN(a_declined_chunk_is_not_dropped);
    RUN(bytes_next_to_files_are_not_dropped);
    RUN(the_first_of_two_directories_is_not_dropped);
    RUN(failing_a_group_fails_a_callback_without_batches);
    RUN(a_durable_engine_cannot_become_an_engine_in_memory);
    RUN(an_engine_in_memory_must_be_able_to_load_its_snapshots);
    RUN(unknown_flags_are_rejected);
    RUN(a_node_that_requires_tls_does_not_start_without_certificates);
    RUN(snapshots_cannot_be_limited_to_zero);
    RUN(a_stopped_node_rejects_subscriptions);
    RUN(both_kinds_of_creation_have_an_unknown_outcome_at_a_shutdown);
}
