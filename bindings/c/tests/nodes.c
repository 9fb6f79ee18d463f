// Invalid arguments, versions of the ABI, and the connections between nodes.
#include "counter.h"

static void invalid_options_are_rejected_with_their_cause(void) {
    raftyard_options *options;
    FAILS(raftyard_options_new(RAFTYARD_ABI_VERSION + 1, 1, "data", &options), RAFTYARD_UNSUPPORTED, "newer");
    FAILS(raftyard_options_new(RAFTYARD_ABI_VERSION, 1, nullptr, &options), RAFTYARD_INVALID_ARGUMENT, "data_dir");
    CHECK(options == nullptr);
    options = options_of(1);
    const char *cases[][3] = {
        {"colour", "red", "\"colour\" is not an option"}, {"heartbeat_interval", "100", "with a unit"},
        {"cores", "70000", "below 65536"}, {"apply_threads", "0", "cannot run on a core"},
        {"peers", "127.0.0.1:1", "ID=HOST:PORT"}, {"peers", "2=127.0.0.1:1,2=127.0.0.1:2", "only once"},
        {"listen", "127.0.0.1", "HOST:PORT"}, {"durability", "fast", "one of sync, none"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        FAILS(raftyard_options_set(options, cases[i][0], cases[i][1]), RAFTYARD_INVALID_OPTION, cases[i][2]);
    }
    FAILS(raftyard_options_set(options, "\xff", "1"), RAFTYARD_INVALID_ARGUMENT, "UTF-8");
    FAILS(raftyard_options_set_group(options, 1, "cores", "1"), RAFTYARD_INVALID_OPTION, "of a group");
    OK(raftyard_options_set(options, "Split-Bytes", " 1.5 GiB\r\n"));
    counter state = {0};
    raftyard_node *node;
    FAILS(raftyard_open_engines(options, &ENGINE, &state, &node), RAFTYARD_INVALID_OPTION, "split_bytes applies only");
    CHECK(node == nullptr && state.releases == 1);
    raftyard_options_free(options);
}

static void invalid_arguments_fail_only_their_request(void) {
    counter state = {0};
    raftyard_node *node = start_leader(&state);
    raftyard_bytes empty = {nullptr, 0}, null = {nullptr, 3}, huge = raftyard_bytes_of("", SIZE_MAX);
    const raftyard_code invalid = RAFTYARD_INVALID_ARGUMENT;
    FAILS(raftyard_group_propose(node, 1, null, keep()), invalid, "command is null");
    FAILS(raftyard_group_propose(node, 1, huge, keep()), invalid, "length of command");
    FAILS(raftyard_group_propose(node, 1, empty, raftyard_notify(nullptr, 1)), invalid, "queue");
    FAILS(raftyard_group_create(node, 2, &FIRST, 1000, 0, keep()), invalid, "at most 32");
    FAILS(raftyard_group_read(node, 1, 7, empty, keep()), invalid, "mode is 7");
    FAILS(raftyard_group_propose(node, 2, empty, keep()), RAFTYARD_NO_SUCH_GROUP, "no such group");
    FAILS(raftyard_cluster_status(node, keep()), RAFTYARD_UNSUPPORTED, "raftyard_open_cluster");
    OK(raftyard_group_propose(node, 1, empty, raftyard_wait(nullptr)));
    CHECK(value_on(node) == 1);
    raftyard_node_free(node);
}

static void a_shorter_table_of_an_older_header_is_accepted(void) {
    size_t size = offsetof(raftyard_engine_callbacks, snapshot);
    size_t *table = memcpy(malloc(size), &ENGINE, size);
    raftyard_options *options = options_of(1);
    counter state = {0};
    raftyard_node *node;
    *table = 0;
    FAILS(raftyard_open_engines(options, (void *)table, &state, &node), RAFTYARD_INVALID_ARGUMENT, "sizeof");
    *table = offsetof(raftyard_engine_callbacks, apply);
    FAILS(raftyard_open_engines(options, (void *)table, &state, &node), RAFTYARD_INVALID_ARGUMENT, "callback apply");
    *table = size;
    OK(raftyard_open_engines(options, (void *)table, &state, &node));
    free(table);
    OK(raftyard_group_create(node, 1, &FIRST, 1, 0, keep()));
    CHECK(value_on(node) == 0);
    raftyard_node_free(node);
    raftyard_options_free(options);
}

static raftyard_bytes read_file(const char *path, char buffer[static 4096]) {
    FILE *file = fopen(path, "r");
    CHECK(file != nullptr);
    size_t size = fread(buffer, 1, 4096, file);
    fclose(file);
    return raftyard_bytes_of(buffer, size);
}

static void only_nodes_with_certificates_can_call_a_node_with_tls(void) {
    enum { MISSING, CALLS, REPLY };
    char buffers[3][4096];
    raftyard_bytes authority = read_file("../authority.pem", buffers[0]), key = read_file("../node.key", buffers[1]);
    raftyard_bytes certificate = read_file("../node.pem", buffers[2]), ping = raftyard_text("ping");
    counter state = {0};
    raftyard_node *nodes[3];
    for (int i = 0; i < 3; i++) {
        raftyard_options *options = options_of(i + 1);
        FORMAT(peers, "2=%s, 3=%s", address_of(2), address_of(3));
        OK(raftyard_options_set(options, "peers", peers));
        if (i < 2) OK(raftyard_options_set_tls(options, authority, certificate, key));
        nodes[i] = start(options, &state);
    }
    CHECK(raftyard_node_replace_tls(nodes[0], authority, certificate, ping) == RAFTYARD_CERTIFICATE);
    OK(raftyard_node_replace_tls(nodes[0], authority, certificate, key));
    raftyard_queue *queue;
    OK(raftyard_queue_new(&queue));
    OK(raftyard_node_subscribe_calls(nodes[0], queue, CALLS));
    OK(raftyard_node_set_peer(nodes[2], 1, address_of(1)));
    CHECK(raftyard_node_call(nodes[2], 1, ping, 500000, keep()) != RAFTYARD_OK);

    OK(raftyard_node_subscribe_missing_peers(nodes[1], queue, MISSING));
    OK(raftyard_node_call(nodes[1], 1, ping, 0, raftyard_notify(queue, REPLY)));
    const raftyard_result *result;
    for (int steps = 0; result = next_result(queue), !contains(result->data, "pong"); steps++, usleep(5000)) {
        CHECK(steps < 20000);
        if (result->token == MISSING) {
            OK(raftyard_node_set_peer(nodes[1], result->node, address_of(result->node)));
        } else if (result->token == CALLS) {
            CHECK(result->node == 2 && contains(result->data, "ping"));
            OK(raftyard_node_respond(nodes[0], result->number, raftyard_text("pong")));
        } else {
            OK(raftyard_node_call(nodes[1], 1, ping, 0, raftyard_notify(queue, REPLY)));
        }
    }
    raftyard_queue_free(queue);
    for (int i = 0; i < 3; i++) raftyard_node_free(nodes[i]);
}

int main(void) {
    RUN(invalid_options_are_rejected_with_their_cause);
    RUN(invalid_arguments_fail_only_their_request);
    RUN(a_shorter_table_of_an_older_header_is_accepted);
    RUN(only_nodes_with_certificates_can_call_a_node_with_tls);
}
