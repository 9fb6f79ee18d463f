// Imitates a busy host for executor_startup.rs. A thread that has created an io_uring loses the CPU once, when its submission
// number DESCHEDULE_AT returns.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/syscall.h>

typedef long syscall_fn(long, ...);

static thread_local long countdown;

long syscall(long call, long arg1, long arg2, long arg3, long arg4, long arg5, long arg6) {
    syscall_fn *real = (syscall_fn *)dlsym(RTLD_NEXT, "syscall");
    long returned = real(call, arg1, arg2, arg3, arg4, arg5, arg6);
    int saved = errno;
    if (call == SYS_io_uring_setup) {
        countdown = strtol(getenv("DESCHEDULE_AT"), nullptr, 10);
    } else if (call == SYS_io_uring_enter && --countdown == 0) {
        poll(nullptr, 0, 25);
    }
    errno = saved;
    return returned;
}
