// A virtual monotonic clock, which `callgrind.rs` preloads into the end-to-end operations.
//
// Valgrind and a busy machine slow a program down by a varying factor. With the real clock, the work that timers start
// would vary by the same factor. This clock advances only when the program reads it, or sleeps until a timeout.

#define _GNU_SOURCE
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define MILLISECOND INT64_C(1000000)
#define SECOND (1000 * MILLISECOND)

// About the time between two reads in a replica that runs at full speed, in nanoseconds.
#define STEP 500

// In nanoseconds. It starts above zero so that the program can subtract a duration.
static _Atomic int64_t now = 1000000 * SECOND;

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC) return (int)syscall(SYS_clock_gettime, clock, time);
    int64_t nanoseconds = now += STEP;
    time->tv_sec = nanoseconds / SECOND;
    time->tv_nsec = nanoseconds % SECOND;
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout) {
    int count = epoll_pwait(epoll, events, events_max, timeout, NULL);
    if (count == 0) now += timeout * MILLISECOND;
    return count;
}
