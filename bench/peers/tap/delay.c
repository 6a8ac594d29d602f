// Writes IEX-TP frames to the tap devices, and notes when a reader has each message. delay.py loads this file.
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <sluice.h>
#include <sys/socket.h>

enum { RECORD_HEAD_BYTES = 16, RECORD_LENGTH_AT = 8, IEX_COUNT_AT = 14, IEX_FIRST_AT = 24, IEX_HEADER_BYTES = 40 };
// After the last frame, the reader has so long for the last message.
static const uint64_t LINGER_NS = 5000000000;

struct trial {
    uint64_t tap_of_side[2], frames, interval_ns, messages;
    const uint8_t *records;
    // The time before the write of each frame, and the time after the read of each sequence number.
    uint64_t *written_ns, *read_ns;
};

struct socket_reader {
    const struct trial *trial;
    int socket, is_done;
};

static uint64_t clock_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (uint64_t)time.tv_sec * 1000000000 + (uint64_t)time.tv_nsec;
}

// Only the first copy counts.
static void note_read(const struct trial *trial, uint64_t sequence) {
    if (sequence > trial->messages || trial->read_ns[sequence]) return;
    __atomic_store_n(&trial->read_ns[sequence], clock_ns(), __ATOMIC_RELAXED);
}

// Waits, and meanwhile reads the feed's ring if there is one.
static void spin_until(const struct trial *trial, sluice_feed *feed, uint64_t due_ns) {
    sluice_message message;
    do {
        while (feed && sluice_feed_poll(feed, &message) == SLUICE_RECORD)
            if (message.kind == SLUICE_MESSAGE) note_read(trial, message.sequence);
    } while (clock_ns() < due_ns);
}

// The pace does not depend on the reader, so a slow reader cannot hide its delay. Returns 0 or -errno.
static int write_frames(const struct trial *trial, sluice_feed *feed) {
    const uint8_t *record = trial->records;
    for (uint64_t frame = 0; frame < trial->frames; frame++) {
        uint64_t side;
        uint32_t bytes;
        memcpy(&side, record, sizeof side);
        memcpy(&bytes, record + RECORD_LENGTH_AT, sizeof bytes);
        uint64_t now = trial->written_ns[frame] = clock_ns();
        if (write((int)trial->tap_of_side[side], record + RECORD_HEAD_BYTES, bytes) < 0) return -errno;
        record += RECORD_HEAD_BYTES + bytes;
        spin_until(trial, feed, now + trial->interval_ns);
    }
    uint64_t end_ns = clock_ns() + LINGER_NS;
    while (!__atomic_load_n(&trial->read_ns[trial->messages], __ATOMIC_RELAXED) && clock_ns() < end_ns)
        spin_until(trial, feed, 0);
    return 0;
}

// sluice has the other CPU, so this thread reads the ring between its writes.
int through_ring(const struct trial *trial, const char *path) {
    static sluice_feed feed;
    if (sluice_feed_open(&feed, path, SLUICE_OLDEST) != 0) {
        fprintf(stderr, "%s\n", feed.ring.error);
        return -EIO;
    }
    int result = write_frames(trial, &feed);
    sluice_feed_close(&feed);
    return result;
}

static void *read_socket(void *argument) {
    struct socket_reader *reader = argument;
    uint8_t packet[2048];
    while (!__atomic_load_n(&reader->is_done, __ATOMIC_RELAXED)) {
        if (recv(reader->socket, packet, sizeof packet, 0) < IEX_HEADER_BYTES) continue;
        uint16_t count;
        uint64_t first;
        memcpy(&count, packet + IEX_COUNT_AT, sizeof count);
        memcpy(&first, packet + IEX_FIRST_AT, sizeof first);
        if (count > 0) note_read(reader->trial, first + count - 1);
    }
    return NULL;
}

// A thread on `cpu` reads the socket. It spins unless the socket blocks.
int through_socket(const struct trial *trial, uint64_t socket, uint64_t cpu) {
    struct socket_reader reader = {.trial = trial, .socket = (int)socket};
    cpu_set_t cpus;
    CPU_ZERO(&cpus);
    CPU_SET(cpu, &cpus);
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setaffinity_np(&attributes, sizeof cpus, &cpus);
    pthread_t thread;
    int error = pthread_create(&thread, &attributes, read_socket, &reader);
    pthread_attr_destroy(&attributes);
    if (error != 0) return -error;
    int result = write_frames(trial, NULL);
    __atomic_store_n(&reader.is_done, 1, __ATOMIC_RELAXED);
    // This wakes a reader that sleeps, although it fails for a socket without a peer (Linux, inet_shutdown).
    shutdown(reader.socket, SHUT_RD);
    pthread_join(thread, NULL);
    return result;
}
