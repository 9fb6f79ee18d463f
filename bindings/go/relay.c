// Go blocks a call from a thread that C has started until all packages are initialised. A node opened in an init
// function would wait for such calls forever. Until a probe has entered Go, the library's threads therefore leave their
// calls in a list, from which a goroutine takes them. Each thread has at most one call in the list.

#include "bridge.h"

#include <pthread.h>
#include <stdatomic.h>

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static bridge_relayed *waiting;
static atomic_bool is_go_ready;

// Returns false if the goroutine may already have exited.
static bool relay(bridge_relayed *relayed) {
    pthread_mutex_lock(&mutex);

    if (!is_go_ready) {
        relayed->next = waiting;
        waiting = relayed;
        pthread_cond_broadcast(&changed);
        while (!relayed->is_done) pthread_cond_wait(&changed, &mutex);
    }

    pthread_mutex_unlock(&mutex);
    return relayed->is_done;
}

raftyard_code bridge_enter_go(bridge_call *call) {
    if (is_go_ready) return raftyardGoCallback(call);

    bridge_relayed relayed = {.call = call};
    return relay(&relayed) ? relayed.code : raftyardGoCallback(call);
}

static void *probe(void *) {
    raftyardGoProbe();

    pthread_mutex_lock(&mutex);
    is_go_ready = true;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&mutex);
    return nullptr;
}

void bridge_start_probe(void) {
    // Without the thread, all calls are relayed, which is only slower.
    pthread_t thread;
    if (pthread_create(&thread, nullptr, probe, nullptr) == 0) pthread_detach(thread);
}

bridge_relayed *bridge_next_relayed(void) {
    pthread_mutex_lock(&mutex);
    while (!waiting && !is_go_ready) pthread_cond_wait(&changed, &mutex);

    bridge_relayed *relayed = waiting;
    if (relayed) waiting = relayed->next;

    pthread_mutex_unlock(&mutex);
    return relayed;
}

void bridge_finish_relayed(bridge_relayed *relayed) {
    pthread_mutex_lock(&mutex);
    relayed->is_done = true;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&mutex);
}
