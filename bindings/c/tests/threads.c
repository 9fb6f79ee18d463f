// Many threads that send requests through one queue.
#include <semaphore.h>

#include "check.h"

constexpr int THREADS = 4;
constexpr int WINDOW = 100;
constexpr int COMMANDS = 3000;
constexpr int COMMAND_BYTES_MAX = 8 << 10;

// Thread N proposes to group N + 1. A command's token is its thread and its number.
typedef struct {
    uint64_t id;
    pthread_t thread;
    sem_t window;
    _Atomic uint64_t sent, applied;
    bool has_result[COMMANDS];
} proposer;

static proposer proposers[THREADS];
static raftyard_node *node;
static raftyard_queue *queue;

// Most commands are small enough to share a buffer in the library. Some are empty, and some are large.
static raftyard_bytes command_of(uint64_t token, uint8_t buffer[static COMMAND_BYTES_MAX]) {
    uint64_t random = (token + 1) * 0x9e3779b97f4a7c15;
    const size_t limits[] = {2, 200, 200, 2100, COMMAND_BYTES_MAX + 1};
    size_t size = (random >> 32) % limits[token % 5];
    for (size_t i = 0; i < size; i++) buffer[i] = (uint8_t)((random >> i % 57) + i);
    return raftyard_bytes_of(buffer, size);
}

static bool is_command(raftyard_bytes bytes, uint64_t token) {
    uint8_t buffer[COMMAND_BYTES_MAX];
    raftyard_bytes command = command_of(token, buffer);
    return bytes.size == command.size && (bytes.size == 0 || memcmp(bytes.data, command.data, bytes.size) == 0);
}

static raftyard_code open_engine(void *state, uint64_t group, void **engine, raftyard_output *output) {
    *engine = &proposers[group - 1];
    return RAFTYARD_OK;
}

static raftyard_code echo(void *engine, const raftyard_command *commands, size_t count, raftyard_output *output) {
    proposer *self = engine;
    for (size_t i = 0; i < count; i++) {
        CHECK(is_command(commands[i].data, self->id * COMMANDS + self->applied++));
        raftyard_output_respond(output, commands[i].slot, commands[i].data);
    }
    return RAFTYARD_OK;
}

static void *propose(void *state) {
    proposer *self = state;
    uint8_t buffer[COMMAND_BYTES_MAX];
    for (uint64_t token = self->id * COMMANDS; self->sent < COMMANDS; token++) {
        CHECK(sem_wait(&self->window) == 0);
        self->sent++;
        OK(raftyard_group_propose(node, self->id + 1, command_of(token, buffer), raftyard_notify(queue, token)));
    }
    return nullptr;
}

static void *shut_down(void *state) {
    OK(raftyard_node_shutdown(node));
    return nullptr;
}

static void start(void) {
    const raftyard_engine_callbacks callbacks = {.size = sizeof callbacks, .open = open_engine, .apply = echo};
    raftyard_options *options = options_of(1);
    OK(raftyard_open_engines(options, &callbacks, nullptr, &node));
    raftyard_options_free(options);
    OK(raftyard_queue_new(&queue));
    memset(proposers, 0, sizeof proposers);
    for (uint64_t id = 0; id < THREADS; id++) {
        proposers[id].id = id;
        CHECK(sem_init(&proposers[id].window, 0, WINDOW) == 0);
        OK(raftyard_group_create(node, id + 1, &(raftyard_member){.node = 1}, 1, 0, keep()));
        RETRY(raftyard_group_read(node, id + 1, RAFTYARD_READ_FOLLOWER, raftyard_text(""), keep()));
    }
    for (int i = 0; i < THREADS; i++) CHECK(pthread_create(&proposers[i].thread, nullptr, propose, &proposers[i]) == 0);
}

static void take_results(int count, bool is_stopping) {
    for (int i = 0; i < count; i++) {
        const raftyard_result *result = next_result(queue);
        CHECK(result->token < THREADS * COMMANDS);
        proposer *sender = &proposers[result->token / COMMANDS];
        uint64_t number = result->token % COMMANDS;
        CHECK(number < sender->sent && !sender->has_result[number]);
        sender->has_result[number] = true;
        if (result->code == RAFTYARD_OK) {
            CHECK(number < sender->applied && is_command(result->data, result->token));
        } else {
            CHECK(is_stopping && (result->is_outcome_unknown || number >= sender->applied));
        }
        CHECK(sem_post(&sender->window) == 0);
    }
}

static void finish(void) {
    for (int i = 0; i < THREADS; i++) CHECK(pthread_join(proposers[i].thread, nullptr) == 0);
    raftyard_node_free(node);
    // No request has a second result.
    OK(raftyard_queue_post(queue, UINT64_MAX));
    CHECK(next_result(queue)->token == UINT64_MAX);
    raftyard_queue_free(queue);
}

static void commands_of_all_sizes_arrive_intact_and_in_order(void) {
    start();
    take_results(THREADS * COMMANDS, false);
    finish();
}

static void every_request_has_one_result_if_the_node_stops_under_load(void) {
    pthread_t stopper;
    start();
    take_results(COMMANDS, false);
    CHECK(pthread_create(&stopper, nullptr, shut_down, nullptr) == 0);
    take_results((THREADS - 1) * COMMANDS, true);
    CHECK(pthread_join(stopper, nullptr) == 0);
    finish();
}

int main(void) {
    RUN(commands_of_all_sizes_arrive_intact_and_in_order);
    RUN(every_request_has_one_result_if_the_node_stops_under_load);
}
