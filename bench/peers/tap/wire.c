// The work for each frame that Python is too slow for: numbering, sending and comparing. wire.py loads this file.
#define _GNU_SOURCE
#include <errno.h>
#include <linux/io_uring.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "records.h"

enum {
    // A sender that was interrupted catches up by at most this many bursts. More would be a burst that nobody asked for.
    LATE_BURSTS_MAX = 8,
    IP_BYTES = 20,
    UDP_BYTES = 8,
};

// A number in the UDP payload that rises from lap to lap. Lap n adds `first + n * step`.
struct field {
    uint64_t at, bytes, is_big_endian, first, step;
};

// The result of `send_bursts`. `offset` is also its input: the place of the next record.
struct progress {
    uint64_t offset, elapsed_ns, kernel_ns;
};

static void add_to_field(uint8_t *payload, const struct field *field, uint64_t amount) {
    for (uint64_t digit = 0; digit < field->bytes; digit++) {
        uint8_t *byte = payload + field->at + (field->is_big_endian ? field->bytes - 1 - digit : digit);
        amount += *byte;
        *byte = (uint8_t)amount;
        amount >>= 8;
    }
}

// RFC 768. The sum covers both addresses, the protocol, the length, and the datagram.
static void set_udp_checksum(uint8_t *ip, uint32_t udp_bytes) {
    uint8_t *udp = ip + IP_BYTES, *end = udp + udp_bytes, *at = ip + 12;
    uint32_t sum = 17 + udp_bytes;
    udp[6] = udp[7] = 0;
    for (; at + 1 < end; at += 2) sum += (uint32_t)at[0] << 8 | at[1];
    if (at < end) sum += (uint32_t)at[0] << 8;
    // The result is never 0, which would mean "no checksum".
    uint32_t checksum = 0xffff - sum % 0xffff;
    udp[6] = (uint8_t)(checksum >> 8);
    udp[7] = (uint8_t)checksum;
}

// Writes the lap `laps` times to `out`, with numbers that continue and with right UDP checksums.
// Group n has the address x.x.x.(n + 1), and `field_count` fields from `fields[n * field_count]` on.
void repeat_lap(const uint8_t *lap, uint64_t lap_bytes, uint64_t laps, uint64_t ip_at, const struct field *fields,
                uint64_t field_count, uint8_t *out) {
    for (uint64_t number = 0; number < laps; number++) {
        const uint8_t *end = (uint8_t *)memcpy(out, lap, lap_bytes) + lap_bytes;
        for (; out < end; out += size_of((struct record *)out)) {
            struct record *record = (struct record *)out;
            uint8_t *ip = record->frame + ip_at;
            uint32_t udp_bytes = record->bytes - (uint32_t)ip_at - IP_BYTES;
            const struct field *field = fields + (ip[19] - 1) * field_count;
            for (uint64_t left = field_count; left > 0; left--, field++) {
                if (UDP_BYTES + field->at + field->bytes > udp_bytes) continue;
                add_to_field(ip + IP_BYTES + UDP_BYTES, field, field->first + number * field->step);
            }
            set_udp_checksum(ip, udp_bytes);
        }
    }
}

// For records whose payloads have changed.
int set_udp_checksums(uint8_t *next, uint64_t bytes, uint64_t ip_at) {
    for (const uint8_t *end = next + bytes; next < end; next += size_of((struct record *)next)) {
        struct record *record = (struct record *)next;
        set_udp_checksum(record->frame + ip_at, record->bytes - (uint32_t)ip_at - IP_BYTES);
    }
    return 0;
}

// An io_uring that writes a burst with one system call. A write leaves a completion only if it fails.
static struct {
    int fd;
    struct io_uring_sqe *entries;
    uint32_t *submitted, *failures;
} uring;

// Returns 0 or -errno.
int open_sender(const int taps[PORTS]) {
    struct io_uring_params params = {.flags = IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN};
    uring.fd = (int)syscall(SYS_io_uring_setup, BURST_MAX, &params);
    if (uring.fd < 0 || syscall(SYS_io_uring_register, uring.fd, IORING_REGISTER_FILES, taps, PORTS) < 0) return -errno;
    int access = PROT_READ | PROT_WRITE;
    size_t queue_bytes = params.sq_off.array + BURST_MAX * sizeof(uint32_t);
    uint8_t *queues = mmap(NULL, queue_bytes, access, MAP_SHARED, uring.fd, IORING_OFF_SQ_RING);
    uring.entries = mmap(NULL, BURST_MAX * sizeof *uring.entries, access, MAP_SHARED, uring.fd, IORING_OFF_SQES);
    if (queues == MAP_FAILED || uring.entries == MAP_FAILED) return -errno;
    uring.submitted = (uint32_t *)(queues + params.sq_off.tail);
    uring.failures = (uint32_t *)(queues + params.cq_off.tail);
    uint32_t *order = (uint32_t *)(queues + params.sq_off.array);
    for (uint32_t slot = 0; slot < BURST_MAX; slot++) order[slot] = slot;
    return 0;
}

// Queues the writes of `count` records. Returns the offset behind them.
static uint64_t queue_burst(const uint8_t *records, const uint8_t *port_of_side, uint64_t offset, uint32_t count) {
    uint32_t tail = *uring.submitted;
    for (; count > 0; count--) {
        const struct record *record = (const struct record *)(records + offset);
        uring.entries[tail++ % BURST_MAX] = (struct io_uring_sqe){
            .opcode = IORING_OP_WRITE,
            .flags = IOSQE_FIXED_FILE | IOSQE_CQE_SKIP_SUCCESS,
            .fd = port_of_side[record->side],
            .addr = (uintptr_t)record->frame,
            .len = record->bytes,
        };
        // The kernel's time must not contain the wait for the sender's own memory.
        for (uint32_t line = 0; line < record->bytes; line += 64) __builtin_prefetch(record->frame + line);
        offset += size_of(record);
    }
    __atomic_store_n(uring.submitted, tail, __ATOMIC_RELEASE);
    return offset;
}

// Sends `frames` records, a burst each `interval_ns`. Returns 0 or -errno.
int send_bursts(const uint8_t *records, const uint8_t *port_of_side, uint64_t frames, uint64_t burst,
                uint64_t interval_ns, struct progress *progress) {
    if (burst == 0 || burst > BURST_MAX) return -EINVAL;
    uint64_t began = clock_ns(CLOCK_MONOTONIC), due = began;
    while (frames > 0) {
        uint32_t count = (uint32_t)(frames < burst ? frames : burst);
        progress->offset = queue_burst(records, port_of_side, progress->offset, count);
        uint64_t now = spin_until(due);
        long taken = syscall(SYS_io_uring_enter, uring.fd, count, 0, 0, NULL, 0);
        if (taken < 0) return -errno;
        progress->kernel_ns += clock_ns(CLOCK_MONOTONIC) - now;
        if (taken != count || __atomic_load_n(uring.failures, __ATOMIC_ACQUIRE) != 0) return -EIO;
        uint64_t earliest = now - LATE_BURSTS_MAX * interval_ns;
        due = (due > earliest ? due : earliest) + interval_ns;
        frames -= count;
    }
    progress->elapsed_ns += clock_ns(CLOCK_MONOTONIC) - began;
    return 0;
}

// Counts the sent frames that a capture has, byte for byte and in their order. Frames of others do not count.
uint64_t count_captured(const uint8_t *sent, uint64_t sent_bytes, const uint8_t *captured, uint64_t captured_bytes) {
    const uint8_t *sent_end = sent + sent_bytes, *captured_end = captured + captured_bytes;
    uint64_t found = 0;
    while ((uint64_t)(captured_end - captured) >= sizeof(struct record)) {
        const struct record *copy = (const struct record *)captured;
        if (size_of(copy) > (uint64_t)(captured_end - captured)) break;
        captured += size_of(copy);
        for (const uint8_t *next = sent; next < sent_end;) {
            const struct record *original = (const struct record *)next;
            next += size_of(original);
            if (original->bytes == copy->bytes && memcmp(original->frame, copy->frame, copy->bytes) == 0) {
                sent = next;
                found++;
                break;
            }
        }
    }
    return found;
}
