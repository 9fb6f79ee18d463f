// Uses the library while a thread or the process exits, when the thread's local variables are already destroyed.
#include "counter.h"

static counter state;
static pthread_key_t key;

static void run_node(void) {
    raftyard_node *node = start(options_of(1), &state);
    uint64_t before = value_on(node);

    raftyard_limits limits = {.reply = keep(), .timeout_us = 100000000};
    OK(raftyard_group_propose(node, 1, raftyard_text("add"), raftyard_within(&limits)));
    CHECK(number_in(last->data) == before + 1);
    FAILS(raftyard_node_limit_snapshots(node, 0), RAFTYARD_INVALID_ARGUMENT, "bytes_per_second");

    OK(raftyard_node_shutdown_gracefully(node, UINT64_MAX));
    raftyard_node_free(node);
}

static void run_node_in_destructor(void *value) { run_node(); }

static void *run_thread(void *argument) {
    run_node();

    // This key is newer than the library's keys, so its destructor runs last.
    CHECK(pthread_key_create(&key, run_node_in_destructor) == 0);
    CHECK(pthread_setspecific(key, &state) == 0);
    return nullptr;
}

int main(void) {
    current_test = "exits";
    raftyard_node_free(start_leader(&state));
    run_node();

    pthread_t thread;
    CHECK(pthread_create(&thread, nullptr, run_thread, nullptr) == 0);
    CHECK(pthread_join(thread, nullptr) == 0);
    CHECK(state.value == 3);

    CHECK(atexit(run_node) == 0);
}
