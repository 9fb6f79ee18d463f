/* Preloaded into a process, this moves its wall clock by SECONDS. */
#include <time.h>

extern int __clock_gettime(clockid_t clock, struct timespec *now);

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (__clock_gettime(clock, now) != 0) {
        return -1;
    }
    now->tv_sec += clock == CLOCK_REALTIME ? SECONDS : 0;
    return 0;
}
