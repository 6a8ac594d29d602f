/* Shifts the clocks of a process by whole seconds, so that a test can play a week in seconds. LD_PRELOAD loads it.
 *
 * The variable MOVED_CLOCK names a file with one `struct shifts`. The test changes that file while the process runs.
 * The kernel knows nothing of the shifts. So this library also corrects each time that the kernel gives or takes. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)
/* A waiting thread notices a jump after this time at most. A shorter time costs more CPU time in each idle thread. */
#define SLICE_NS INT64_C(10000000)

/* One word has both shifts, so that no thread sees half of a jump. */
struct shifts {
    /* The wall clock is shifted by the sum of both fields. */
    int32_t origin_s;
    /* The monotonic clock is shifted only by the jumps, because it must not become negative. */
    int32_t jumped_s;
};

static const _Atomic struct shifts *shared;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_adjtimex)(struct timex *);
static long (*real_syscall)(long, ...);

/* The constructor of another library can call a function of this file first, so each function calls this one. */
__attribute__((constructor)) static void load(void) {
    if (shared) {
        return;
    }
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_adjtimex = dlsym(RTLD_NEXT, "adjtimex");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    const char *path = getenv("MOVED_CLOCK");
    int descriptor = path ? open(path, O_RDONLY) : -1;
    void *page = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, descriptor, 0);
    if (page == MAP_FAILED) {
        abort();
    }
    close(descriptor);
    shared = page;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    load();
    if (real_clock_gettime(clock, time) != 0) {
        return -1;
    }
    struct shifts now = atomic_load(shared);
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
    case CLOCK_TAI:
        time->tv_sec += now.origin_s + now.jumped_s;
        break;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_BOOTTIME:
        time->tv_sec += now.jumped_s;
        break;
    }
    return 0;
}

/* The kernel stamps each frame in TAI, and the capture subtracts this offset. A smaller one gives later stamps. */
int adjtimex(struct timex *state) {
    load();
    int result = real_adjtimex(state);
    struct shifts now = atomic_load(shared);
    state->tai -= now.origin_s + now.jumped_s;
    return result;
}

static int64_t nanoseconds(struct timespec time) {
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* Waits in slices until the shifted clock has passed the deadline, so that a jump also ends a wait. */
static long wait_until(const long *arguments, struct timespec deadline) {
    for (;;) {
        struct timespec now;
        real_clock_gettime(CLOCK_MONOTONIC, &now);
        struct shifts shifts = atomic_load(shared);
        int is_far = deadline.tv_sec - shifts.jumped_s > now.tv_sec + 1;
        int64_t left_ns = is_far ? SECOND_NS : nanoseconds(deadline) - shifts.jumped_s * SECOND_NS - nanoseconds(now);
        int64_t end_ns = nanoseconds(now) + (left_ns < 0 ? 0 : left_ns < SLICE_NS ? left_ns : SLICE_NS);
        struct timespec end = {end_ns / SECOND_NS, end_ns % SECOND_NS};
        long result =
            real_syscall(SYS_futex, arguments[0], arguments[1], arguments[2], &end, arguments[4], arguments[5]);
        if (result != -1 || errno != ETIMEDOUT || left_ns <= SLICE_NS) {
            return result;
        }
    }
}

/* Rust's timed waits give FUTEX_WAIT_BITSET a deadline of the monotonic clock. Without a correction it is days away. */
long syscall(long number, ...) {
    enum { OPERATION = 1, DEADLINE = 3, ARGUMENTS_MAX = 6 };
    load();
    long arguments[ARGUMENTS_MAX];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < ARGUMENTS_MAX; index++) {
        arguments[index] = va_arg(list, long);
    }
    va_end(list);

    int operation = (int)arguments[OPERATION] & ~FUTEX_PRIVATE_FLAG;
    if (number == SYS_futex && operation == FUTEX_WAIT_BITSET && arguments[DEADLINE]) {
        return wait_until(arguments, *(const struct timespec *)arguments[DEADLINE]);
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
