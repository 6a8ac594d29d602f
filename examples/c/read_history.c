/* Prints the messages of a feed from its past into the live stream, until the producer stops. Started again with the
 * same CURSOR, it continues there. It needs the library: install the package sluice-dev.
 *
 *     cc -std=c11 -O2 examples/c/read_history.c $(pkg-config --cflags --libs sluice) -o read_history
 *     ./read_history /dev/shm/deep /var/lib/sluice/deep deep.cursor
 */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include <sluice/history.h>

static volatile sig_atomic_t stops;

static void stop(int number) {
    stops = number;
}

int main(int count, char **words) {
    sluice_history_options options;
    sluice_history *feed;
    sluice_message message;
    int got;
    if (count != 4) {
        fprintf(stderr, "usage: read_history RING STORE CURSOR\n");
        return 2;
    }
    memset(&options, 0, sizeof options);
    options.cursor = words[3];
    /* The reader may start before the producer. */
    while ((got = sluice_history_open(&feed, words[1], words[2], SLUICE_OLDEST, &options)) == SLUICE_E_NOT_YET)
        sluice_pause(1000000);
    if (sluice_history_warning(feed)) fprintf(stderr, "%s\n", sluice_history_warning(feed));

    /* A strategy would read on after SLUICE_STOPPED, which a restart usually gives first. */
    signal(SIGTERM, stop);
    while (got >= 0 && got != SLUICE_STOPPED && !stops) {
        got = sluice_history_read(feed, &message, 100000000);
        if (got != SLUICE_RECORD) continue;
        if (message.kind == SLUICE_MESSAGE)
            printf("%s %" PRIu64 " %" PRId64 " %zu\n", message.stream, message.sequence, message.capture_ns,
                   message.bytes);
        if (message.kind == SLUICE_GAP && message.flags & SLUICE_NOT_HELD)
            fprintf(stderr, "neither the ring nor the store has %" PRIu64 " to %" PRIu64 "\n", message.sequence,
                    message.last);
    }
    if (got < 0) fprintf(stderr, "%s\n", sluice_last_error());
    sluice_history_close(feed);
    return got < 0;
}
