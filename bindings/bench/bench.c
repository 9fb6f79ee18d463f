// The benchmark of bench.rs, written in C.
#include <raftyard.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

constexpr int NODES = 3;
constexpr int IN_FLIGHT = 1024;
constexpr int VALUE_BYTES = 128;
constexpr int KEY_BYTES = 8;
constexpr int GROUPS_MAX = 10000;

static const char ADDRESSES[] = "1=127.0.0.1:12981,2=127.0.0.1:12982,3=127.0.0.1:12983";
static const uint8_t VALUE[VALUE_BYTES];
static raftyard_node *nodes[NODES], *leaders[GROUPS_MAX];
static char keys[GROUPS_MAX][16];
static int groups;
static bool is_cluster;

static void check(raftyard_code code) {
    if (code != RAFTYARD_OK) {
        fprintf(stderr, "%s\n", raftyard_last_error());
        _exit(1);
    }
}

// Defines a callback that does nothing. The nodes never restart, so the partition store need not even keep its records.
#define NOTHING(name, ...) \
    static raftyard_code name(__VA_ARGS__, raftyard_output *output) { return RAFTYARD_OK; }
NOTHING(open_engine, void *state, uint64_t group, void **engine)
NOTHING(apply_commands, void *state, const raftyard_command *commands, size_t count)
NOTHING(open_group, void *state, uint64_t group, raftyard_position *position)
NOTHING(apply_batches, void *state, const raftyard_batch *const *batches, size_t count)
NOTHING(succeed, void *state)
NOTHING(destroy, void *state, uint64_t group)
NOTHING(begin, void *state, void **batch)
NOTHING(serve, void *state, const raftyard_request *request)
NOTHING(clear, void *state, const raftyard_range *range)
NOTHING(commit, void *state, const raftyard_record *records, size_t count)
NOTHING(snapshot, void *state, const raftyard_range *range, raftyard_source *source)
NOTHING(restore, void *state, const raftyard_range *range, raftyard_sink *sink)
NOTHING(measure, void *state, const raftyard_range *range, uint64_t *bytes)
NOTHING(has_data, void *state, const raftyard_range *range, bool *found)

static void open_node(const char *path, const char *directory, int id) {
    raftyard_engine_callbacks engine = {.size = sizeof engine, .open = open_engine, .apply = apply_commands};
    raftyard_store_callbacks store = {
        .size = sizeof store, .open = open_group, .apply = apply_batches, .sync = succeed, .destroy = destroy,
    };
    raftyard_partition_callbacks partitions = {
        .size = sizeof partitions, .records = succeed, .begin = begin, .apply = serve, .clear = clear, .commit = commit,
        .end = free, .sync = succeed, .read = serve, .snapshot = snapshot, .restore = restore, .measure = measure,
        .has_data = has_data,
    };
    char text[4096];
    raftyard_options *options;
    snprintf(text, sizeof text, "%s/%d", directory, id);
    check(raftyard_options_new(RAFTYARD_ABI_VERSION, id, text, &options));
    snprintf(text, sizeof text, "127.0.0.1:1298%d", id);
    check(raftyard_options_set(options, "listen", text));
    check(raftyard_options_set(options, "pin", "false"));
    check(raftyard_options_set(options, is_cluster ? "initial_nodes" : "peers", ADDRESSES));
    if (is_cluster) {
        check(raftyard_options_set(options, "merge_bytes", "0"));
        for (int i = 1; i < groups; i++) check(raftyard_options_add_split(options, raftyard_text(keys[i])));
        check(raftyard_open_cluster(options, &partitions, nullptr, &nodes[id - 1]));
    } else if (strcmp(path, "store") == 0) {
        check(raftyard_open_store(options, &store, nullptr, &nodes[id - 1]));
    } else {
        check(raftyard_open_engines(options, &engine, nullptr, &nodes[id - 1]));
    }
    raftyard_options_free(options);
}

static raftyard_code propose(int number, raftyard_reply reply) {
    raftyard_bytes key = raftyard_bytes_of(keys[number], KEY_BYTES), value = raftyard_bytes_of(VALUE, VALUE_BYTES);
    return is_cluster ? raftyard_cluster_propose(leaders[number], key, value, reply)
                      : raftyard_group_propose(leaders[number], number + 1, value, reply);
}

static bool find_partition_leaders(void) {
    raftyard_result *result;
    bool is_ready = raftyard_cluster_status(nodes[0], raftyard_wait(&result)) == 0 && result->cluster->is_settled;
    for (int i = 0; is_ready && i < groups; i++) {
        const raftyard_partition_info *partition = result->cluster->partitions[i];
        is_ready = partition->is_measured && partition->leader != 0;
        if (is_ready) leaders[i] = nodes[partition->leader - 1];
    }
    raftyard_result_free(result);
    return is_ready;
}

static void create_groups(void) {
    raftyard_member members[NODES] = {{.node = 1}, {.node = 2}, {.node = 3}};
    for (int i = 0; i < groups; i++) {
        // The leader comes last, so that its first election succeeds.
        for (int turn = 1; turn <= NODES; turn++) {
            leaders[i] = nodes[(i + turn) % NODES];
            check(raftyard_group_create(leaders[i], i + 1, members, NODES, i % NODES + 1, raftyard_wait(nullptr)));
        }
    }
    for (int i = 0; i < groups; i++) {
        while (propose(i, raftyard_wait(nullptr)) != RAFTYARD_OK) usleep(20000);
    }
}

static double seconds_on(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

// Replaces each completed write for a time, and counts the writes that have failed and succeeded.
static void run(raftyard_queue *queue, double seconds, double counts[2]) {
    for (double end = seconds_on(CLOCK_MONOTONIC) + seconds; seconds_on(CLOCK_MONOTONIC) < end;) {
        const raftyard_result *const *results;
        size_t count;
        check(raftyard_queue_poll(queue, 10, &results, &count));
        for (size_t i = 0; i < count; i++) {
            counts[results[i]->code == RAFTYARD_OK]++;
            propose(lrand48() % groups, raftyard_notify(queue, 0));
        }
    }
}

int main(int count, char **arguments) {
    if (count != 5 || (groups = atoi(arguments[2])) < 1 || groups > GROUPS_MAX || atof(arguments[3]) <= 0 ||
        (strcmp(arguments[1], "engine") && strcmp(arguments[1], "store") && strcmp(arguments[1], "cluster"))) {
        fprintf(stderr, "usage: bench engine|store|cluster GROUPS SECONDS DIRECTORY, with 1 to %d groups\n", GROUPS_MAX);
        return 2;
    }
    is_cluster = strcmp(arguments[1], "cluster") == 0;
    for (int i = 0; i < groups; i++) sprintf(keys[i], "%08d", i);
    for (int id = 1; id <= NODES; id++) open_node(arguments[1], arguments[4], id);
    while (is_cluster && !find_partition_leaders()) usleep(200000);
    if (!is_cluster) create_groups();

    raftyard_queue *queue;
    check(raftyard_queue_new(&queue));
    for (int i = 0; i < IN_FLIGHT; i++) propose(i % groups, raftyard_notify(queue, 0));
    run(queue, 1, (double[2]){0});
    double counts[2] = {0}, start = seconds_on(CLOCK_MONOTONIC), cpu = seconds_on(CLOCK_PROCESS_CPUTIME_ID);
    run(queue, atof(arguments[3]), counts);
    printf("%.0f %.2f\n", counts[1] / (seconds_on(CLOCK_MONOTONIC) - start),
           (seconds_on(CLOCK_PROCESS_CPUTIME_ID) - cpu) * 1e6 / counts[1]);
    fflush(stdout);
    _exit(counts[0] > counts[1] / 1000);
}
