// The frames of a trial, and the clock that paces them. The sender and the stand-in card share these.
#include <stdint.h>
#include <time.h>

enum {
    // A driver takes up to 64 frames in one poll (NAPI_POLL_WEIGHT).
    BURST_MAX = 64,
    PORTS = 2,
};

// A pcap record. Records follow each other without the file's header. One that is to be sent has its side in place of the time.
struct __attribute__((packed)) record {
    uint64_t side;
    uint32_t bytes, wire_bytes;
    uint8_t frame[];
};

static inline uint64_t size_of(const struct record *record) { return sizeof *record + record->bytes; }

static inline uint64_t clock_ns(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}

// Returns the monotonic time at which the wait has ended.
static inline uint64_t spin_until(uint64_t due_ns) {
    uint64_t now_ns;
    do now_ns = clock_ns(CLOCK_MONOTONIC);
    while (now_ns < due_ns);
    return now_ns;
}
