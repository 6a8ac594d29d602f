/* Reads a number of messages of a feed, over restarts of its producer. Each stream must count from 1, without a gap.
 * The last character of a stream's session names its channel. */
#include <inttypes.h>
#include <stdio.h>

#include <sluice.h>

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    uint64_t last[256] = {0}, messages = 0, wanted = count == 3 ? strtoull(words[2], NULL, 10) : 0;
    int got = wanted ? sluice_feed_open(&feed, words[1], SLUICE_OLDEST) : SLUICE_E_ARGUMENT;
    if (got != SLUICE_OK) return 2;
    while (messages < wanted && got >= 0 && got != SLUICE_LAPPED) {
        got = sluice_feed_read(&feed, &message, INT64_C(300000000000));
        if (got == SLUICE_EMPTY) break;
        if (got != SLUICE_RECORD || message.kind != SLUICE_MESSAGE) continue;
        if (message.sequence != ++last[(unsigned char)message.stream[strlen(message.stream) - 4]]) break;
        messages++;
    }
    printf("%" PRIu64 " messages in order\n", messages);
    if (got < 0) fprintf(stderr, "%s\n", feed.ring.error);
    sluice_feed_close(&feed);
    return 0;
}
