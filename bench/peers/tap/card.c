// A stand-in for a card with zero-copy AF_XDP. card.py loads this file into an unchanged capture program, with LD_PRELOAD.
//
// The program binds its real sockets to tap devices that stay idle. One more thread then takes the kernel's side of two rings:
// it consumes the fill ring, copies a frame into each buffer, and produces the receive ring (Linux, Documentation/networking/af_xdp.rst).
// It must run inside the program, because only that process can write to the UMEM without a system call.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/bpf.h>
#include <linux/capability.h>
#include <linux/if_xdp.h>
#include <net/if.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#include "records.h"

enum {
    // A buffer was last read by the other CPU. The card claims its lines so many frames before it writes them.
    CLAIM_AHEAD = 8,
    // A paced card that lost its CPU makes up for at most this time. More would be a burst that nobody asked for.
    LATE_NS_MAX = 1000000,
    // Every program gets backlogs of this size, which the smallest ring holds. A core needs at least 4 ms for one.
    BACKLOG_FRAMES = 32768,
    // The card sees the end of a backlog about this late. It must not spin, because sluice writes its files on this CPU.
    SLEEP_US = 100,
    // Descriptors are given out from 0, and a capture opens only some dozens before its sockets.
    SOCKETS_MAX = 1024,
};

// `Request` of card.py.
struct request {
    uint64_t offset, end;
    // Frames a second. A frame without a free buffer is dropped. With 0, the card delivers backlogs, and drops nothing.
    uint64_t rate;
    // A side with any other number than that of a port is silent.
    uint64_t port_of_side[2];
    uint64_t writes_metadata, cpu;
    // The ID of the thread that reads the rings.
    uint64_t core_thread;
};

// `Reply` of card.py.
struct reply {
    uint64_t delivered, dropped, elapsed_ns, cpu_ns;
    // The CPU time of `core_thread` while a backlog waited for it.
    uint64_t backlog_ns;
};

// `Metadata` of bpf/common: the XDP program of sluice writes it before each frame.
struct metadata {
    uint64_t tai_ns;
    uint32_t queue, magic;
};
static const uint32_t METADATA_MAGIC = 0x534c4331;

struct ring {
    _Atomic uint32_t *producer, *consumer;
    void *entries;
    uint32_t size;
};

struct queue {
    struct xdp_umem_reg umem;
    struct ring fill, receive;
    // Each frame moves both rings by one, so they share this index. Up to `limit`, both have room.
    uint32_t index, limit;
};

static struct queue queue_of_socket[SOCKETS_MAX];
static struct queue *queue_of_port[PORTS];
static const uint8_t *records;
static int control;

static void require(bool holds, const char *what) {
    if (holds) return;
    fprintf(stderr, "stand-in card: %s (%m)\n", what);
    _exit(1);
}

int setsockopt(int socket, int level, int option, const void *value, socklen_t bytes) {
    if (level == SOL_XDP) {
        require(socket >= 0 && socket < SOCKETS_MAX, "the socket's number is too high");
        struct queue *queue = &queue_of_socket[socket];
        if (option == XDP_UMEM_REG) memcpy(&queue->umem, value, bytes < sizeof queue->umem ? bytes : sizeof queue->umem);
        if (option == XDP_UMEM_FILL_RING) memcpy(&queue->fill.size, value, sizeof(uint32_t));
        if (option == XDP_RX_RING) memcpy(&queue->receive.size, value, sizeof(uint32_t));
    }
    return (int)syscall(SYS_setsockopt, socket, level, option, value, bytes);
}

static void map_ring(struct ring *ring, int socket, off_t which, struct xdp_ring_offset at, size_t entry_bytes) {
    size_t bytes = at.desc + ring->size * entry_bytes;
    uint8_t *start = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, socket, which);
    require(start != MAP_FAILED, "cannot map a ring of a bound socket, which needs Linux 6.4 and a UMEM for each socket");
    ring->producer = (_Atomic uint32_t *)(start + at.producer);
    ring->consumer = (_Atomic uint32_t *)(start + at.consumer);
    ring->entries = start + at.desc;
}

// The name of a tap device ends with the number of its port.
int bind(int socket, __CONST_SOCKADDR_ARG any, socklen_t bytes) {
    const struct sockaddr_xdp *address = (const void *)any.__sockaddr__;
    int result = (int)syscall(SYS_bind, socket, address, bytes);
    if (result != 0 || address->sxdp_family != AF_XDP) return result;
    char name[IF_NAMESIZE];
    require(if_indextoname(address->sxdp_ifindex, name), "the interface has no name");
    unsigned port = (unsigned)(name[strlen(name) - 1] - '0');
    require(port < PORTS, "the interface is not one of the ports");

    struct queue *queue = &queue_of_socket[socket];
    struct xdp_mmap_offsets offsets;
    require(getsockopt(socket, SOL_XDP, XDP_MMAP_OFFSETS, &offsets, &(socklen_t){sizeof offsets}) == 0, "no offsets");
    map_ring(&queue->fill, socket, XDP_UMEM_PGOFF_FILL_RING, offsets.fr, sizeof(uint64_t));
    map_ring(&queue->receive, socket, XDP_PGOFF_RX_RING, offsets.rx, sizeof(struct xdp_desc));
    queue_of_port[port] = queue;
    return 0;
}

// Hands the written frames to the program, and learns how many more fit. Returns the frames that the program has not taken yet.
static uint32_t exchange(void) {
    uint32_t waiting = 0;
    for (int port = 0; port < PORTS; port++) {
        struct queue *queue = queue_of_port[port];
        if (!queue) continue;
        atomic_store_explicit(queue->fill.consumer, queue->index, memory_order_release);
        atomic_store_explicit(queue->receive.producer, queue->index, memory_order_release);
        uint32_t buffers = atomic_load_explicit(queue->fill.producer, memory_order_acquire) - queue->index;
        uint32_t used = queue->index - atomic_load_explicit(queue->receive.consumer, memory_order_acquire);
        uint32_t descriptors = queue->receive.size - used;
        queue->limit = queue->index + (buffers < descriptors ? buffers : descriptors);
        waiting += used;
    }
    return waiting;
}

// The start of a buffer in the UMEM. Aligned mode ignores the low bits of an entry (xp_check_aligned in net/xdp/xsk_buff_pool.c).
static uint64_t chunk_at(const struct queue *queue, uint32_t index) {
    uint64_t entry = ((const uint64_t *)queue->fill.entries)[index & (queue->fill.size - 1)];
    return queue->umem.flags & XDP_UMEM_UNALIGNED_CHUNK_FLAG ? entry : entry & -(uint64_t)queue->umem.chunk_size;
}

static void receive(struct queue *queue, const struct record *record, const struct metadata *metadata) {
    uint32_t prefix = metadata ? sizeof *metadata : 0;
    uint64_t offset = queue->umem.headroom + XDP_PACKET_HEADROOM - prefix;
    uint8_t *data = (uint8_t *)queue->umem.addr + offset;
    if (queue->limit - queue->index > CLAIM_AHEAD) {
        const uint8_t *later = data + chunk_at(queue, queue->index + CLAIM_AHEAD);
        for (int line = 0; line < 3; line++) __builtin_prefetch(later + 64 * line, 1);
    }
    uint64_t chunk = chunk_at(queue, queue->index);
    if (metadata) memcpy(data + chunk, metadata, sizeof *metadata);
    memcpy(data + chunk + prefix, record->frame, record->bytes);
    // Unaligned mode has the offset in the high bits (xp_get_handle in include/net/xsk_buff_pool.h).
    if (queue->umem.flags & XDP_UMEM_UNALIGNED_CHUNK_FLAG) offset <<= XSK_UNALIGNED_BUF_OFFSET_SHIFT;
    struct xdp_desc *descriptors = queue->receive.entries;
    descriptors[queue->index & (queue->receive.size - 1)] = (struct xdp_desc){chunk + offset, prefix + record->bytes, 0};
    queue->index++;
}

// Receives up to a burst. Returns false if it has stopped at a frame that waits for a buffer.
static bool receive_burst(struct request *request, struct reply *reply) {
    struct metadata metadata = {.tai_ns = clock_ns(CLOCK_REALTIME), .magic = METADATA_MAGIC};
    for (int frames = 0; frames < BURST_MAX && request->offset < request->end;) {
        const struct record *record = (const struct record *)(records + request->offset);
        __builtin_prefetch(record->frame + 2048);
        uint64_t port = request->port_of_side[record->side];
        if (port < PORTS) {
            struct queue *queue = queue_of_port[port];
            require(queue, "the program has no socket on a port");
            if (queue->index != queue->limit) {
                receive(queue, record, request->writes_metadata ? &metadata : NULL);
                reply->delivered++;
            } else if (request->rate) {
                reply->dropped++;
            } else {
                return false;
            }
            // The times keep the order of the wire.
            metadata.tai_ns++;
            frames++;
        }
        request->offset += size_of(record);
    }
    return true;
}

static void await_empty_rings(void) {
    while (exchange() > 0) usleep(SLEEP_US);
}

static void deliver_paced(struct request *request, struct reply *reply) {
    uint64_t due_ns = clock_ns(CLOCK_MONOTONIC);
    while (request->offset < request->end) {
        exchange();
        uint64_t now_ns = spin_until(due_ns);
        if (due_ns < now_ns - LATE_NS_MAX) due_ns = now_ns - LATE_NS_MAX;
        due_ns += BURST_MAX * 1000000000ull / request->rate;
        receive_burst(request, reply);
    }
    await_empty_rings();
}

// The C library gives this clock only for a pthread_t (make_thread_cpuclock in Linux, include/linux/posix-timers.h).
static clockid_t cpu_clock_of(uint64_t thread) {
    enum { SCHEDULER_TIME = 2, PER_THREAD = 4, FLAG_BITS = 3 };
    return (clockid_t)(~thread << FLAG_BITS | PER_THREAD | SCHEDULER_TIME);
}

// Card and core take turns, so the card's own speed changes neither the core's batches nor its counted time.
static void deliver_backlogs(struct request *request, struct reply *reply) {
    clockid_t core_clock = cpu_clock_of(request->core_thread);
    while (request->offset < request->end) {
        exchange();
        uint64_t goal = reply->delivered + BACKLOG_FRAMES;
        while (request->offset < request->end && reply->delivered < goal) {
            if (!receive_burst(request, reply)) break;
        }

        // The program sees none of these frames before the next exchange.
        uint64_t before_ns = clock_ns(core_clock);
        await_empty_rings();
        reply->backlog_ns += clock_ns(core_clock) - before_ns;
    }
}

static struct reply run(struct request request) {
    struct reply reply = {0};
    uint64_t began_ns = clock_ns(CLOCK_MONOTONIC);
    uint64_t cpu_before_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID);
    if (request.rate) {
        deliver_paced(&request, &reply);
    } else {
        deliver_backlogs(&request, &reply);
    }
    reply.elapsed_ns = clock_ns(CLOCK_MONOTONIC) - began_ns;
    reply.cpu_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID) - cpu_before_ns;
    return reply;
}

static void *answer_requests(void *unused) {
    // sluice checks that none of its threads keeps a capability.
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct none[_LINUX_CAPABILITY_U32S_3] = {0};
    require(syscall(SYS_capset, &header, none) == 0, "cannot drop the capabilities");
    struct request request;
    while (read(control, &request, sizeof request) == sizeof request) {
        cpu_set_t cpus;
        CPU_ZERO(&cpus);
        CPU_SET(request.cpu, &cpus);
        require(sched_setaffinity(0, sizeof cpus, &cpus) == 0, "cannot move to its CPU");
        struct reply reply = run(request);
        require(write(control, &reply, sizeof reply) == sizeof reply, "cannot reply");
    }
    return unused;
}

__attribute__((constructor)) static void plug_in(void) {
    const char *records_path = getenv("CARD_RECORDS");
    const char *control_path = getenv("CARD_CONTROL");
    require(records_path && control_path, "CARD_RECORDS or CARD_CONTROL is not set");
    // A child of the program must not get a card.
    unsetenv("LD_PRELOAD");
    int file = open(records_path, O_RDONLY);
    records = mmap(NULL, (size_t)lseek(file, 0, SEEK_END), PROT_READ, MAP_SHARED | MAP_POPULATE, file, 0);
    require(records != MAP_FAILED, "cannot map the frames");
    close(file);

    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s", control_path);
    control = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
    require(connect(control, (struct sockaddr *)&address, sizeof address) == 0, "cannot reach the script");

    // The thread inherits this mask, so each signal goes to the program.
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    pthread_t thread;
    require(pthread_create(&thread, NULL, answer_requests, NULL) == 0, "cannot start its thread");
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}
