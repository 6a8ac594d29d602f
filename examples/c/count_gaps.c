/* Counts messages and gaps of a published feed until its producer stops. Prints one line per stream.
 *
 *     cc -std=c11 -O2 -Iinclude examples/c/count_gaps.c -o count_gaps
 *     ./count_gaps /dev/shm/deep
 */
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include <sluice.h>

#define STREAMS 4096

struct stream {
    char key[257];
    uint64_t messages, gaps, lost;
};

static struct stream streams[STREAMS];

/* Prints the line of a stream, and frees its place. */
static void finish(struct stream *stream) {
    if (stream->key[0])
        printf("%s: %" PRIu64 " messages, %" PRIu64 " gaps, %" PRIu64 " lost\n", stream->key, stream->messages,
               stream->gaps, stream->lost);
    memset(stream, 0, sizeof *stream);
}

static volatile sig_atomic_t stops;

static void stop(int number) {
    stops = number;
}

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    size_t at;
    int got;
    if (count != 2) {
        fprintf(stderr, "usage: count_gaps RING\n");
        return 2;
    }
    /* The reader may start before the producer. */
    while ((got = sluice_feed_open(&feed, words[1], SLUICE_OLDEST)) == SLUICE_E_NOT_YET)
        sluice_pause(1000000);

    /* A strategy would read on after SLUICE_STOPPED, which a restart usually gives first. */
    signal(SIGTERM, stop);
    while (got >= 0 && got != SLUICE_STOPPED && !stops) {
        struct stream *stream;
        got = sluice_feed_read(&feed, &message, 100000000);
        if (got != SLUICE_RECORD || message.stream_index >= STREAMS) continue;
        stream = &streams[message.stream_index];
        /* Another stream can get the index of one that has ended. */
        if (stream->key[0] && strcmp(stream->key, message.stream) != 0) finish(stream);
        snprintf(stream->key, sizeof stream->key, "%s", message.stream);
        if (message.kind == SLUICE_MESSAGE) stream->messages++;
        if (message.kind == SLUICE_GAP) {
            stream->gaps++;
            stream->lost += message.last - message.sequence + 1;
        }
    }
    if (got < 0) fprintf(stderr, "%s\n", feed.ring.error);
    for (at = 0; at < STREAMS; at++)
        finish(&streams[at]);
    if (feed.ring.lapped) printf("this reader was too slow for %" PRIu64 " records\n", feed.ring.lapped);
    sluice_feed_close(&feed);
    return got < 0;
}
