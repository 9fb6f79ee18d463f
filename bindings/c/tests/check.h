// The assertions and the fixtures of the C tests.
#ifndef CHECK_H
#define CHECK_H

#include <pthread.h>
#include <raftyard.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

static inline void check(bool holds, const char *text, const char *file, int line) {
    if (!holds) {
        fprintf(stderr, "%s:%d: %s does not hold; the last error was: %s\n", file, line, text, raftyard_last_error());
        _exit(1);
    }
}

#define CHECK(condition) check(condition, #condition, __FILE__, __LINE__)
#define OK(call) check((call) == RAFTYARD_OK, #call, __FILE__, __LINE__)
#define FAILS(call, code, text) CHECK((call) == (code) && strstr(raftyard_last_error(), text))
#define EVENTUALLY(condition)                                            \
    for (time_t deadline = time(nullptr) + 120; !(condition); usleep(5000)) \
    check(time(nullptr) < deadline, #condition, __FILE__, __LINE__)
// Repeats a request that an election can fail.
#define RETRY(call) EVENTUALLY((call) == RAFTYARD_OK)
#define RUN(test) (current_test = #test, puts(#test), fflush(stdout), test())
#define FORMAT(name, ...) \
    char name[256];       \
    CHECK(snprintf(name, sizeof name, __VA_ARGS__) < (int)sizeof name)

static const char *current_test;
// The result of the last request that was given `keep()`.
static raftyard_result *last;

static inline raftyard_reply keep(void) {
    raftyard_result_free(last);
    last = nullptr;
    return raftyard_wait(&last);
}

static inline uint64_t number_in(raftyard_bytes bytes) {
    uint64_t number;
    CHECK(bytes.size == sizeof number);
    memcpy(&number, bytes.data, sizeof number);
    return number;
}

static inline bool contains(raftyard_bytes bytes, const char *text) {
    return memmem(bytes.data, bytes.size, text, strlen(text)) != nullptr;
}

// Every callback calls this.
static inline void check_thread(void) {
    char name[17] = "";
    prctl(PR_GET_NAME, name);
    // The thread of a core is named raftyard-NODE-CORE.
    CHECK(sscanf(name, "raftyard-%u", &(unsigned){0}) != 1);
}

// Crashes on the default stack of a Rust thread.
static inline void use_large_stack(void) {
    volatile char buffer[4 << 20];
    for (size_t offset = sizeof buffer; offset > 0; offset -= 4096) buffer[offset - 1] = 0;
}

// Each process has its own loopback address, so concurrent tests cannot take its ports.
static inline const char *address_of(uint64_t id) {
    static char addresses[8][32];
    int pid = getpid();
    sprintf(addresses[id], "127.%d.%d.%d:%d", 64 + (pid >> 16 & 63), pid >> 8 & 255, pid & 255, 4100 + (int)id);
    return addresses[id];
}

static inline raftyard_options *options_of(uint64_t id) {
    FORMAT(directory, "%s-%d", current_test, (int)id);
    raftyard_options *options;
    OK(raftyard_options_new(RAFTYARD_ABI_VERSION, id, directory, &options));
    OK(raftyard_options_set(options, "listen", address_of(id)));
    OK(raftyard_options_set(options, "pin", "false"));
    OK(raftyard_options_set(options, "segment_bytes", "4MiB"));
    OK(raftyard_options_set(options, "proposal_timeout", "60s"));
    return options;
}

// Returns the queue's next result. Take all results of one queue before you use another.
static inline const raftyard_result *next_result(raftyard_queue *queue) {
    static const raftyard_result *const *results;
    static size_t count;
    if (count == 0) OK(raftyard_queue_poll(queue, 120000, &results, &count));
    CHECK(count > 0);
    count--;
    return *results++;
}

#endif
