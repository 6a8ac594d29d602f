/* Prints a published feed, one line per record, until its producer stops.
 *
 *     cc -std=c11 -O2 -Iinclude examples/c/print_feed.c -o print_feed
 *     ./print_feed /dev/shm/deep
 */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>

#include <sluice.h>

static void print(const sluice_message *message) {
    const char *stream = message->stream;
    size_t at;
    switch (message->kind) {
    case SLUICE_MESSAGE:
        printf("message %s %" PRIu64 " %c %" PRId64 " ", stream, message->sequence, 'A' + message->side,
               message->capture_ns);
        for (at = 0; at < message->bytes; at++)
            printf("%02x", message->body[at]);
        printf("\n");
        break;
    case SLUICE_GAP:
        printf("gap %s %" PRIu64 "..%" PRIu64 "\n", stream, message->sequence, message->last);
        break;
    case SLUICE_BEGIN:
        if (!(message->flags & SLUICE_REPEATED)) printf("begin %s %" PRIu64 "\n", stream, message->sequence);
        break;
    case SLUICE_END:
        printf("end %s\n", stream);
        break;
    case SLUICE_SIDE:
        printf("side %c %s\n", 'A' + message->side, message->flags & SLUICE_LIVE ? "up" : "down");
        break;
    }
}

static volatile sig_atomic_t stops;

static void stop(int number) {
    stops = number;
}

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    int got;
    if (count != 2) {
        fprintf(stderr, "usage: print_feed RING\n");
        return 2;
    }
    /* The reader may start before the producer. */
    while ((got = sluice_feed_open(&feed, words[1], SLUICE_OLDEST)) == SLUICE_E_NOT_YET)
        sluice_pause(1000000);

    /* A strategy would read on after SLUICE_STOPPED, which a restart usually gives first. */
    signal(SIGTERM, stop);
    while (got >= 0 && got != SLUICE_STOPPED && !stops) {
        got = sluice_feed_read(&feed, &message, 100000000);
        if (got == SLUICE_RECORD) print(&message);
        if (got == SLUICE_LAPPED) fprintf(stderr, "too slow: %" PRIu64 " records lost\n", feed.ring.missing);
        if (got == SLUICE_REPLACED) fprintf(stderr, "the producer was restarted\n");
    }
    if (got < 0) fprintf(stderr, "%s\n", feed.ring.error);
    sluice_feed_close(&feed);
    return got < 0;
}
