/* Reads a ring of the tests from its first record, checks every byte, and prints one line for each producer.
 *
 *     check_ring PATH records|bodies
 *
 * Record n has seven words: n, 2n, ... 7n. A record with a body has the word n, and n % 200 bytes: n, n + 1, ...
 * An error is printed as its code and its text.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include <sluice.h>

static int is_whole(const sluice_ring *ring, const uint64_t *record, const unsigned char *body, size_t bytes) {
    uint64_t sequence = ring->next - 1;
    size_t at;
    if (!body) {
        for (at = 0; at < 7; at++)
            if (record[at] != sequence * (at + 1)) return 0;
        return 1;
    }
    for (at = 0; at < bytes; at++)
        if (body[at] != (unsigned char)(sequence + at)) return 0;
    return record[0] == sequence && bytes == sequence % 200 && ring->flags == (uint32_t)sequence;
}

int main(int count, char **words) {
    sluice_ring ring;
    uint64_t record[7], records = 0, jumps = 0;
    unsigned char body[200];
    size_t bytes = 0;
    int got, has_bodies = count == 3 && strcmp(words[2], "bodies") == 0;
    if (count != 3) return 2;
    got = has_bodies ? sluice_open_bodies(&ring, words[1], sizeof record[0], 1)
                     : sluice_open(&ring, words[1], sizeof record, 1);
    if (got == SLUICE_OK)
        got = has_bodies ? sluice_expect(&ring, "u64", 8, 8) : sluice_expect(&ring, "[u64; 7]", 56, 8);
    while (got >= 0 && got != SLUICE_STOPPED) {
        got = has_bodies ? sluice_read_body(&ring, record, body, sizeof body, &bytes, SLUICE_FOREVER)
                         : sluice_read(&ring, record, SLUICE_FOREVER);
        jumps += got == SLUICE_LAPPED;
        if (got == SLUICE_RECORD) {
            records++;
            if (!is_whole(&ring, record, has_bodies ? body : NULL, bytes)) {
                printf("record %" PRIu64 " is torn\n", ring.next - 1);
                return 1;
            }
        } else if (got == SLUICE_REPLACED || got == SLUICE_STOPPED) {
            printf("%s records %" PRIu64 " lapped %" PRIu64 " skipped %" PRIu64 "\n",
                   got == SLUICE_STOPPED ? "stopped" : "replaced", records, ring.lapped, ring.skipped);
            fflush(stdout);
        }
    }
    if (got >= 0 && has_bodies) printf("jumps %" PRIu64 "\n", jumps);
    if (got < 0) printf("%d %s\n", got, ring.error);
    sluice_close(&ring);
    return 0;
}
