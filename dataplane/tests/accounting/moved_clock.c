/* Shifts the clocks of a process by whole seconds, so that a test can play a week in seconds. LD_PRELOAD loads it.
 *
 * The variable MOVED_CLOCK names a file with one `struct shifts`. The test changes that file while the process runs.
 * moved_clock.py explains the other variables.
 * The kernel knows nothing of the shifts. So this library also corrects each time that the kernel gives or takes. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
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
static int may_jump;
static int64_t files_s;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

/* The constructor of another library can call a function of this file first, so each function calls this one. */
__attribute__((constructor)) static void load(void) {
    if (shared) {
        return;
    }
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    may_jump = getenv("MOVED_CLOCK_JUMPS") != NULL;
    const char *files = getenv("MOVED_CLOCK_FILES");
    files_s = files ? atoll(files) : 0;
    const char *path = getenv("MOVED_CLOCK");
    int descriptor = path ? open(path, O_RDONLY) : -1;
    void *page = (void *)real_syscall(SYS_mmap, NULL, sizeof *shared, PROT_READ, MAP_SHARED, descriptor, 0L);
    if (page == MAP_FAILED) {
        abort();
    }
    close(descriptor);
    shared = page;
}

static int64_t nanoseconds(struct timespec time) {
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* The XDP program adds one word of a map to the kernel's monotonic clock: SHARED_UTC_AHEAD in bpf/common.
 * The process writes the right word itself, unless its monotonic clock jumps. */
enum { UTC_AHEAD = 2, MAPS_MAX = 64 };
static _Atomic int64_t *_Atomic utc_ahead[MAPS_MAX];
static _Atomic int maps;
static _Atomic int64_t real_utc_ahead_ns;

static int is_bpf_map(int descriptor) {
    char path[64];
    char target[64] = "";
    snprintf(path, sizeof path, "/proc/self/fd/%d", descriptor);
    return readlink(path, target, sizeof target - 1) > 0 && strcmp(target, "anon_inode:bpf-map") == 0;
}

/* Keeps such a map for this library, and gives the process other memory. Before Linux 6.1, it then lacks the XDP counters. */
void *mmap(void *address, size_t bytes, int access, int flags, int descriptor, off_t offset) {
    load();
    void *mapped = (void *)real_syscall(SYS_mmap, address, bytes, (long)access, (long)flags, (long)descriptor, offset);
    if (!may_jump || mapped == MAP_FAILED || descriptor < 0 || !is_bpf_map(descriptor)) {
        return mapped;
    }

    struct timespec utc, monotonic;
    real_clock_gettime(CLOCK_REALTIME, &utc);
    real_clock_gettime(CLOCK_MONOTONIC, &monotonic);
    real_utc_ahead_ns = nanoseconds(utc) - nanoseconds(monotonic);
    utc_ahead[maps++ % MAPS_MAX] = (_Atomic int64_t *)mapped + UTC_AHEAD;
    return mmap(NULL, bytes, access, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
}

/* The words only rise, so a thread that has read the shifts before a jump cannot undo it. */
static void shift_stamps(struct shifts now) {
    for (int map = 0; map < MAPS_MAX && utc_ahead[map]; map++) {
        int64_t ahead_ns = real_utc_ahead_ns + (now.origin_s + now.jumped_s) * SECOND_NS;
        int64_t old_ns = *utc_ahead[map];
        while (old_ns < ahead_ns && !atomic_compare_exchange_weak(utc_ahead[map], &old_ns, ahead_ns)) {
        }
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    load();
    if (real_clock_gettime(clock, time) != 0) {
        return -1;
    }
    struct shifts now = atomic_load(shared);
    shift_stamps(now);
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

/* Rust reads the date of a file with this call. The shift never changes, because a store notes the dates of its segments. */
int statx(int folder, const char *path, int flags, unsigned mask, struct statx *file) {
    load();
    if (real_syscall(SYS_statx, (long)folder, path, (long)flags, (long)mask, file) != 0) {
        return -1;
    }
    file->stx_mtime.tv_sec += files_s;
    return 0;
}

/* Rust sets the date of a file with this call. */
int futimens(int descriptor, const struct timespec times[2]) {
    enum { ACCESSED, MODIFIED };
    load();
    struct timespec real[2];
    if (times) {
        real[ACCESSED] = times[ACCESSED];
        real[MODIFIED] = (struct timespec){times[MODIFIED].tv_sec - files_s, times[MODIFIED].tv_nsec};
    }
    return (int)real_syscall(SYS_utimensat, (long)descriptor, NULL, times ? real : NULL, 0L);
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
    if (may_jump && number == SYS_futex && operation == FUTEX_WAIT_BITSET && arguments[DEADLINE]) {
        return wait_until(arguments, *(const struct timespec *)arguments[DEADLINE]);
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
