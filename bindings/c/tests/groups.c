// Groups on an engine, or with the argument "store" on a store.
#include <poll.h>

#include "counter.h"

static uint64_t add(raftyard_node *node) {
    OK(raftyard_group_propose(node, 1, raftyard_text("deep"), keep()));
    return last->index;
}

static const raftyard_group_info *status_on(raftyard_node *node) {
    OK(raftyard_group_status(node, 1, keep()));
    return last->groups[0];
}

static void queued_proposals_are_applied_in_order_and_signal_the_eventfd(void) {
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    raftyard_queue *queue;
    OK(raftyard_queue_new(&queue));
    struct pollfd readable = {raftyard_queue_fd(queue), POLLIN, 0};
    CHECK(poll(&readable, 1, 0) == 0);
    for (uint64_t token = 1; token <= 200; token++) {
        OK(raftyard_group_propose(node, 1, raftyard_text("add"), raftyard_notify(queue, token)));
    }
    CHECK(poll(&readable, 1, 120000) == 1);
    for (int i = 0; i < 200; i++) {
        const raftyard_result *result = next_result(queue);
        CHECK(result->code == RAFTYARD_OK && number_in(result->data) == result->token && result->term > 0);
    }
    OK(raftyard_group_entries(node, 1, state.index, UINT64_MAX, 1000, keep()));
    CHECK(last->count == 1 && last->entries[0]->is_command && contains(last->entries[0]->command, "add"));
    // A queue may be freed with requests in flight.
    OK(raftyard_group_propose(node, 1, raftyard_text("add"), raftyard_notify(queue, 0)));
    raftyard_queue_free(queue);
    raftyard_node_free(node);
    CHECK(state.releases == 1);
}

static void only_a_failed_submission_has_a_result(void) {
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    raftyard_queue *queue;
    OK(raftyard_queue_new(&queue));

    for (int i = 0; i < 200; i++) OK(raftyard_group_submit(node, 1, raftyard_text("add"), queue, 1));
    OK(raftyard_group_propose(node, 1, raftyard_text("add"), keep()));
    CHECK(number_in(last->data) == 201);

    OK(raftyard_group_submit(node, 99, raftyard_text("lost"), queue, 2));
    const raftyard_result *result = next_result(queue);
    CHECK(result->token == 2 && result->code == RAFTYARD_NO_SUCH_GROUP);
    CHECK(result->number == 99 && contains(result->data, "lost"));

    raftyard_node_free(node);
    raftyard_queue_free(queue);
}

static void a_restart_replays_the_commands_after_an_index_without_a_term(void) {
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    uint64_t first = add(node);
    add(node);
    raftyard_node_free(node);
    state.value = 1;
    state.index = first;
    node = start(options_of(1), &state);
    FAILS(raftyard_group_create(node, 1, &FIRST, 1, 0, keep()), RAFTYARD_EXISTS, "group 1");
    CHECK(value_on(node) == 2);
    raftyard_node_free(node);
}

static void an_engine_in_memory_is_restored_from_its_snapshot_in_the_log(void) {
    counter state = {.is_in_memory = true};
    raftyard_node *node = start_leader(&state);
    uint64_t index = add(node);
    RETRY(raftyard_group_compact(node, 1, index, keep()));
    add(node);
    raftyard_node_free(node);
    node = start(options_of(1), &state);
    CHECK(value_on(node) == 2 && state.installs == 1);
    raftyard_node_free(node);
}

static void a_new_member_gets_a_snapshot_and_replaces_the_first(void) {
    counter states[2] = {0};
    raftyard_node *first = start_leader(&states[0]), *second = start(options_of(2), &states[1]);
    OK(raftyard_node_set_peer(first, 2, address_of(2)));
    OK(raftyard_node_set_peer(second, 1, address_of(1)));
    uint64_t index = add(first), wrong = 99;
    RETRY(raftyard_group_compact(first, 1, index, keep()));
    raftyard_change change = {RAFTYARD_CHANGE_ADD_LEARNER, 2, 0};
    FAILS(raftyard_group_change(first, 1, &change, 1, raftyard_text(""), &wrong, keep()), RAFTYARD_CONFLICT, "99");
    RETRY(raftyard_group_change(first, 1, &change, 1, raftyard_text("why"), nullptr, keep()));
    RETRY(raftyard_group_create_or_join(second, 1, (uint64_t[]){2, 1}, 2, 0, keep()));
    CHECK(value_on(second) == 1 && states[1].installs > 0 && states[0].members == 2);
    CHECK(status_on(first)->membership->members[1].kind == RAFTYARD_MEMBER_LEARNER);

    EVENTUALLY(raftyard_group_propose(second, 1, raftyard_text(""), keep()) == RAFTYARD_NOT_LEADER && last->node == 1);
    CHECK(last->is_retryable && !last->is_outcome_unknown);
    RETRY(raftyard_group_propose_on(second, 1, 0, raftyard_text(""), keep()));
    EVENTUALLY(raftyard_group_verify(first, 1, 5000000, keep()) == 0 && last->comparison->unverified_count == 0);
    CHECK(last->comparison->differing_count == 0);

    raftyard_change swap[] = {{RAFTYARD_CHANGE_PROMOTE, 2, 0}, {RAFTYARD_CHANGE_REMOVE, 1, 0}};
    EVENTUALLY((raftyard_group_change(first, 1, swap, 2, raftyard_text(""), nullptr, keep()),
                status_on(second)->role == RAFTYARD_ROLE_LEADER));
    RETRY(raftyard_group_remove(first, 1, false, keep()));
    CHECK(states[0].destroyed == 1 && value_on(second) >= 2);
    raftyard_node_free(first);
    raftyard_node_free(second);
}

static void an_exported_group_is_imported_on_another_node(void) {
    counter states[2] = {0};
    raftyard_node *first = start_leader(&states[0]), *second = start(options_of(2), &states[1]);
    add(first);
    OK(raftyard_group_export(first, 1, "export", keep()));
    OK(raftyard_group_import(second, 1, &(raftyard_member){.node = 2}, 1, 0, "export", keep()));
    CHECK(value_on(second) == 1);
    raftyard_node_free(first);
    raftyard_node_free(second);
}

static void a_failed_callback_stops_the_replica_and_is_reported(void) {
    enum { EVENTS, LOG };
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    raftyard_queue *queue;
    OK(raftyard_queue_new(&queue));
    OK(raftyard_node_subscribe_events(node, queue, EVENTS));
    OK(raftyard_subscribe_log(RAFTYARD_LOG_ERROR, queue, LOG));
    CHECK(raftyard_group_propose(node, 1, raftyard_text("fail"), keep()) == RAFTYARD_REPLICA_STOPPED);
    CHECK(last->is_outcome_unknown && strstr(status_on(node)->failure, "on fire"));
    OK(raftyard_node_statuses(node, true, keep()));
    CHECK(last->count == 1 && last->groups[0]->role == RAFTYARD_ROLE_FAILED);
    OK(raftyard_node_metrics(node, keep()));
    CHECK(contains(last->data, "# TYPE raftyard_"));
    state.is_repaired = true;
    raftyard_group_restart(node, 1, keep());
    CHECK(value_on(node) == 1);

    OK(raftyard_node_shutdown(node));
    OK(raftyard_log_to_stderr(RAFTYARD_LOG_WARN));
    bool reported[2] = {false, false};
    for (int subscriptions = 2; subscriptions > 0;) {
        const raftyard_result *item = next_result(queue);
        reported[item->token] |= strstr(item->event ? item->event->text : item->message, "on fire") != nullptr;
        subscriptions -= !item->has_more;
    }
    CHECK(reported[EVENTS] && reported[LOG]);
    CHECK(raftyard_group_propose(node, 1, raftyard_text(""), keep()) == RAFTYARD_STOPPED && !last->is_outcome_unknown);
    raftyard_node_free(node);
    raftyard_queue_free(queue);
}

int main(int count, char **arguments) {
    uses_store = count > 1;
    RUN(queued_proposals_are_applied_in_order_and_signal_the_eventfd);
    RUN(only_a_failed_submission_has_a_result);
    RUN(a_restart_replays_the_commands_after_an_index_without_a_term);
    if (!uses_store) RUN(an_engine_in_memory_is_restored_from_its_snapshot_in_the_log);
    RUN(a_new_member_gets_a_snapshot_and_replaces_the_first);
    RUN(an_exported_group_is_imported_on_another_node);
    RUN(a_failed_callback_stops_the_replica_and_is_reported);
}
