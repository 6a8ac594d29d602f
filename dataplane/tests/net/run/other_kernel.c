/* Imitates another kernel for one process (LD_PRELOAD). Each variable changes one thing:
 *
 * KERNEL_RELEASE   names a file that replaces /proc/sys/kernel/osrelease.
 * NO_MULTI_BUFFER  bind does not know XDP_USE_SG, as before Linux 6.6.
 * TAI_OFFSET       adjtimex gives this offset, which the TAI clock lacks, as when the offset changes between both readings.
 * SLOW_THREAD      the thread with this name begins late, as on a busy host.
 * DRIVER_SLEEPS    the driver asks to be woken, and only poll wakes it, as in Linux 5.10. It then prints a line.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/fcntl.h>
#include <linux/if_xdp.h>
#include <linux/poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

/* XDP_USE_SG, which older headers lack. */
enum { USE_SG = 1 << 4 };

static _Atomic int sleeping_socket = -1;
static volatile __u32 *fill_flags;

int open64(const char *path, int flags, mode_t mode) {
    const char *release = strcmp(path, "/proc/sys/kernel/osrelease") ? NULL : getenv("KERNEL_RELEASE");
    return syscall(SYS_openat, AT_FDCWD, release ? release : path, flags, mode);
}

int adjtimex(struct timex *state) {
    int result = syscall(SYS_adjtimex, state);
    if (getenv("TAI_OFFSET")) state->tai = atoi(getenv("TAI_OFFSET"));
    return result;
}

/* Each new thread of Rust first names itself. */
int pthread_setname_np(pthread_t thread, const char *name) {
    if (!pthread_equal(thread, pthread_self())) return 0;
    if (getenv("SLOW_THREAD") && strcmp(name, getenv("SLOW_THREAD")) == 0) sleep(3);
    return prctl(PR_SET_NAME, name) ? errno : 0;
}

static void ask_for_wakeup(int fd) {
    struct xdp_mmap_offsets offsets;
    socklen_t bytes = sizeof offsets;
    if (getsockopt(fd, SOL_XDP, XDP_MMAP_OFFSETS, &offsets, &bytes)) abort();
    char *ring = mmap(NULL, offsets.fr.desc, PROT_READ | PROT_WRITE, MAP_SHARED, fd, XDP_UMEM_PGOFF_FILL_RING);
    if (ring == MAP_FAILED) abort();
    fill_flags = (__u32 *)(ring + offsets.fr.flags);
    *fill_flags = XDP_RING_NEED_WAKEUP;
    sleeping_socket = fd;
}

int bind(int fd, const struct sockaddr *address, socklen_t bytes) {
    if (address->sa_family == AF_XDP) {
        const struct sockaddr_xdp *xdp = (const void *)address;
        if (getenv("NO_MULTI_BUFFER") && xdp->sxdp_flags & USE_SG) {
            errno = EINVAL;
            return -1;
        }
        if (getenv("DRIVER_SLEEPS") && xdp->sxdp_ifindex) ask_for_wakeup(fd);
    }
    return syscall(SYS_bind, fd, address, bytes);
}

int poll(struct pollfd *entries, unsigned long count, int timeout_ms) {
    if (count == 1 && entries->fd >= 0 && entries->fd == sleeping_socket) {
        static const char line[] = "the driver is awake\n";
        sleeping_socket = -1;
        *fill_flags = 0;
        if (write(STDERR_FILENO, line, sizeof line - 1) < 0) abort();
    }
    struct timespec timeout = {timeout_ms / 1000, timeout_ms % 1000 * 1000000L};
    return syscall(SYS_ppoll, entries, count, timeout_ms < 0 ? NULL : &timeout, NULL, 0);
}
