/* Reads a feed whose messages have the key of their stream as their body, and counts them by their `stream`.
 *
 *     count_keys PATH START COUNT
 *
 * It ends after COUNT messages. START is a sequence of the ring; 0 is the oldest record.
 */
#include <stdio.h>

#include <sluice.h>

int main(int count, char **words) {
    sluice_feed feed;
    sluice_message message;
    unsigned long long right = 0, nameless = 0, wrong = 0, wanted;
    int got;
    if (count != 4) return 2;
    wanted = strtoull(words[3], NULL, 10);
    got = sluice_feed_open(&feed, words[1], strtoull(words[2], NULL, 10));
    while (got >= 0 && got != SLUICE_STOPPED && right + nameless + wrong < wanted) {
        got = sluice_feed_read(&feed, &message, INT64_C(20000000000));
        if (got == SLUICE_EMPTY) break;
        if (got != SLUICE_RECORD || message.kind != SLUICE_MESSAGE) continue;
        if (!*message.stream)
            nameless++;
        else if (strlen(message.stream) == message.bytes && memcmp(message.stream, message.body, message.bytes) == 0)
            right++;
        else
            wrong++;
    }
    printf("right %llu nameless %llu wrong %llu\n", right, nameless, wrong);
    if (got < 0) puts(feed.ring.error);
    sluice_feed_close(&feed);
    return 0;
}
