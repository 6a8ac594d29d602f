/* Reads a feed, and prints one line of totals each time that it has got a further number of messages.
 *
 *     count_losses PATH MESSAGES LINES
 */
#include <inttypes.h>
#include <stdio.h>

#include <sluice.h>

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    uint64_t messages = 0, sum = 0, missing = 0;
    uint64_t step = count == 4 ? strtoull(words[2], NULL, 10) : 0, lines = step ? strtoull(words[3], NULL, 10) : 0;
    int got = lines ? sluice_feed_open(&feed, words[1], SLUICE_OLDEST) : SLUICE_E_ARGUMENT;
    if (got != SLUICE_OK) return 2;

    while (messages < step * lines && (got >= 0 || got == SLUICE_E_PART)) {
        got = sluice_feed_read(&feed, &message, SLUICE_FOREVER);
        if (got == SLUICE_LAPPED) missing += feed.ring.missing;
        if (got != SLUICE_RECORD || message.kind != SLUICE_MESSAGE) continue;

        sum += (uint64_t)message.capture_ns;
        if (++messages % step == 0) {
            printf("sum %" PRIu64 " missing %" PRIu64 " lapped %" PRIu64 "\n", sum, missing, feed.ring.lapped);
            fflush(stdout);
        }
    }
    if (got < 0) fprintf(stderr, "%s\n", feed.ring.error);
    sluice_feed_close(&feed);
    return 0;
}
