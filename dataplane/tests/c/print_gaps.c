/* Prints the messages and the gaps of a feed, over restarts of its producer, until a number of messages is read. */
#include <inttypes.h>
#include <stdio.h>

#include <sluice.h>

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    int got, left = count == 3 ? atoi(words[2]) : 0;
    if (!left || sluice_feed_open(&feed, words[1], SLUICE_OLDEST) != SLUICE_OK) return 2;
    while (left > 0 && (got = sluice_feed_read(&feed, &message, INT64_C(300000000000))) >= 0 && got != SLUICE_EMPTY) {
        if (got != SLUICE_RECORD || message.kind > SLUICE_GAP) continue;
        printf("%" PRIu64 "..%" PRIu64 " flags %d\n", message.sequence, message.last, message.flags);
        fflush(stdout);
        left -= message.kind == SLUICE_MESSAGE;
    }
    sluice_feed_close(&feed);
    return left;
}
