// Two limits for capture programs. Usage: floor INTERFACE [FILE]
// With FILE: the least that a capture over AF_XDP does. It copies each frame into a pcap file, and parses nothing.
// Without FILE: an XDP program drops each frame. This leaves only the cost of sending.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/bpf.h>
#include <linux/if_xdp.h>
#include <net/if.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// As in sluice: frames in the ring, the smaller size of a frame, frames of a batch, bytes of a write, and the nap.
enum { FRAMES = 65536, FRAME_BYTES = 2048, BATCH = 64, BLOCK_BYTES = 256 * 1024, NAP_US = 1000 };
// A frame comes from the other CPU's cache. Its load begins so many frames earlier.
enum { PREFETCH_FRAMES = 8 };

struct ring {
    uint32_t *producer, *consumer;
    void *entries;
};

struct queue {
    int socket;
    uint8_t *umem;
    struct ring received, fill;
};

static volatile sig_atomic_t is_stopped;

static void on_interrupt(int signal_number) { is_stopped = signal_number != 0; }

static long checked(const char *call, long result) {
    if (result != -1) return result;
    perror(call);
    exit(1);
}

static int bpf(const char *name, enum bpf_cmd command, const union bpf_attr *attributes) {
    return (int)checked(name, syscall(SYS_bpf, command, attributes, sizeof *attributes));
}

static struct ring map_ring(int socket, struct xdp_ring_offset at, size_t entry_bytes, off_t which) {
    size_t bytes = at.desc + FRAMES * entry_bytes;
    uint8_t *base = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, socket, which);
    checked("mmap of a ring", (long)base);
    return (struct ring){(uint32_t *)(base + at.producer), (uint32_t *)(base + at.consumer), base + at.desc};
}

static struct queue open_queue(uint32_t interface) {
    struct queue queue = {.socket = (int)checked("socket", socket(AF_XDP, SOCK_RAW, 0))};
    size_t bytes = (size_t)FRAMES * FRAME_BYTES;
    queue.umem = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    checked("mmap of the UMEM", (long)queue.umem);
    madvise(queue.umem, bytes, MADV_HUGEPAGE);
    struct xdp_umem_reg umem = {.addr = (uintptr_t)queue.umem, .len = bytes, .chunk_size = FRAME_BYTES};
    checked("XDP_UMEM_REG", setsockopt(queue.socket, SOL_XDP, XDP_UMEM_REG, &umem, sizeof umem));

    const int rings[] = {XDP_UMEM_FILL_RING, XDP_UMEM_COMPLETION_RING, XDP_RX_RING}, entries = FRAMES;
    for (size_t index = 0; index < sizeof rings / sizeof *rings; index++)
        checked("size of a ring", setsockopt(queue.socket, SOL_XDP, rings[index], &entries, sizeof entries));
    struct xdp_mmap_offsets offsets;
    socklen_t length = sizeof offsets;
    checked("XDP_MMAP_OFFSETS", getsockopt(queue.socket, SOL_XDP, XDP_MMAP_OFFSETS, &offsets, &length));
    queue.received = map_ring(queue.socket, offsets.rx, sizeof(struct xdp_desc), XDP_PGOFF_RX_RING);
    queue.fill = map_ring(queue.socket, offsets.fr, sizeof(uint64_t), XDP_UMEM_PGOFF_FILL_RING);

    for (uint64_t frame = 0; frame < FRAMES; frame++) ((uint64_t *)queue.fill.entries)[frame] = frame * FRAME_BYTES;
    __atomic_store_n(queue.fill.producer, FRAMES, __ATOMIC_RELEASE);
    struct sockaddr_xdp address = {.sxdp_family = AF_XDP, .sxdp_ifindex = interface};
    checked("bind", bind(queue.socket, (struct sockaddr *)&address, sizeof address));
    return queue;
}

// Attaches `return bpf_redirect_map(&sockets, 0, XDP_DROP)`, or `return XDP_DROP` if `socket` is -1.
static void attach_program(uint32_t interface, int socket) {
    // Static, because the kernel demands zeros in all unused bytes.
    static union bpf_attr create, update, load, link;
    create.map_type = BPF_MAP_TYPE_XSKMAP;
    create.key_size = create.value_size = sizeof(uint32_t);
    create.max_entries = 1;
    int sockets = bpf("BPF_MAP_CREATE", BPF_MAP_CREATE, &create), key = 0;
    update.map_fd = (uint32_t)sockets;
    update.key = (uintptr_t)&key;
    update.value = (uintptr_t)&socket;
    if (socket != -1) bpf("BPF_MAP_UPDATE_ELEM", BPF_MAP_UPDATE_ELEM, &update);

    const uint8_t move = BPF_ALU64 | BPF_MOV | BPF_K;
    const struct bpf_insn end = {.code = BPF_JMP | BPF_EXIT};
    const struct bpf_insn drop[] = {{.code = move, .dst_reg = BPF_REG_0, .imm = XDP_DROP}, end};
    const struct bpf_insn redirect[] = {
        {.code = BPF_LD | BPF_DW | BPF_IMM, .dst_reg = BPF_REG_1, .src_reg = BPF_PSEUDO_MAP_FD, .imm = sockets},
        {.imm = 0},
        {.code = move, .dst_reg = BPF_REG_2, .imm = key},
        {.code = move, .dst_reg = BPF_REG_3, .imm = XDP_DROP},
        {.code = BPF_JMP | BPF_CALL, .imm = BPF_FUNC_redirect_map},
        end,
    };
    load.prog_type = BPF_PROG_TYPE_XDP;
    load.insns = (uintptr_t)(socket == -1 ? drop : redirect);
    load.insn_cnt = (socket == -1 ? sizeof drop : sizeof redirect) / sizeof end;
    load.license = (uintptr_t) "Apache-2.0";
    link.link_create.prog_fd = (uint32_t)bpf("BPF_PROG_LOAD", BPF_PROG_LOAD, &load);
    link.link_create.target_ifindex = interface;
    link.link_create.attach_type = BPF_XDP;
    bpf("BPF_LINK_CREATE", BPF_LINK_CREATE, &link);
    fputs("listening on the interface\n", stderr);
}

// Copies up to a batch of frames to `out` as pcap records, and frees them. Returns the bytes.
static size_t copy_batch(const struct queue *queue, uint8_t *out) {
    const struct xdp_desc *descriptors = queue->received.entries;
    uint32_t next = *queue->received.consumer;
    uint32_t waiting = __atomic_load_n(queue->received.producer, __ATOMIC_ACQUIRE) - next;
    uint32_t end = next + (waiting < BATCH ? waiting : BATCH);
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    size_t bytes = 0;
    for (; next != end; next++) {
        const uint8_t *later = queue->umem + descriptors[(next + PREFETCH_FRAMES) % FRAMES].addr;
        for (int line = 0; line < 192; line += 64) __builtin_prefetch(later + line);
        const struct xdp_desc frame = descriptors[next % FRAMES];
        const uint32_t head[] = {(uint32_t)now.tv_sec, (uint32_t)now.tv_nsec, frame.len, frame.len};
        memcpy(mempcpy(out + bytes, head, sizeof head), queue->umem + frame.addr, frame.len);
        bytes += sizeof head + frame.len;
        ((uint64_t *)queue->fill.entries)[next % FRAMES] = frame.addr;
    }
    __atomic_store_n(queue->received.consumer, end, __ATOMIC_RELEASE);
    __atomic_store_n(queue->fill.producer, end + FRAMES, __ATOMIC_RELEASE);
    return bytes;
}

static void capture(const struct queue *queue, int file) {
    static uint8_t block[BLOCK_BYTES + BATCH * FRAME_BYTES];
    // Nanoseconds, version 2.4, Ethernet.
    const uint32_t pcap_header[] = {0xa1b23c4d, 4 << 16 | 2, 0, 0, FRAME_BYTES, 1};
    checked("write", write(file, pcap_header, sizeof pcap_header));
    for (int is_last = 0; !is_last;) {
        size_t used = 0;
        while (used < BLOCK_BYTES && !is_last) {
            size_t copied = copy_batch(queue, block + used);
            used += copied;
            is_last = copied == 0 && is_stopped;
            if (copied == 0) usleep(NAP_US);
        }
        checked("write", write(file, block, used));
    }
}

int main(int count, char **words) {
    uint32_t interface = count == 2 || count == 3 ? if_nametoindex(words[1]) : 0;
    if (interface == 0) {
        fputs("usage: floor INTERFACE [FILE]\n", stderr);
        return 2;
    }
    signal(SIGINT, on_interrupt);
    if (count == 2) {
        attach_program(interface, -1);
        while (!is_stopped) sleep(1);
        return 0;
    }
    int file = (int)checked(words[2], creat(words[2], 0644));
    struct queue queue = open_queue(interface);
    attach_program(interface, queue.socket);
    capture(&queue, file);
    return 0;
}
