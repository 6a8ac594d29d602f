/* A reader of the accounting test, with only the headers: reader fixed|blob|feed RING
 *
 * It prints the fields of `sluice ring tail --json` that the test reads, and runs until it is killed. */
#include <inttypes.h>
#include <sluice.h>

/* As in accounting/ring_sources.py. */
enum { FIXED_BYTES = 56, META_BYTES = 40, BLOB_BYTES_MAX = 2500 };

static const int64_t WAIT_NS = 100000000;

static void print_bytes(const char *key, const unsigned char *bytes, size_t count) {
    printf("{\"%s\":\"", key);
    for (size_t at = 0; at < count; at++) printf("%02x", bytes[at]);
    puts("\"}");
}

/* Prints each result that is not a record. */
static int can_continue(const sluice_ring *ring, int result) {
    if (result == SLUICE_LAPPED)
        printf("{\"marker\":\"records were missed\",\"details\":{\"lapped\":%" PRIu64 "}}\n", ring->missing);
    if (result == SLUICE_REPLACED) puts("{\"marker\":\"another ring is at this path\"}");
    if (result < 0) fprintf(stderr, "%s\n", ring->error);
    return result >= 0;
}

static void read_feed(const char *path) {
    static sluice_feed feed;
    int result = sluice_feed_open(&feed, path, SLUICE_OLDEST);

    while (can_continue(&feed.ring, result)) {
        sluice_message message;
        result = sluice_feed_read(&feed, &message, WAIT_NS);
        if (result != SLUICE_RECORD) continue;
        if (message.kind == SLUICE_MESSAGE) print_bytes("body", message.body, message.bytes);
        else if (message.kind != SLUICE_GAP) puts("{\"kind\":\"other\"}");
    }
}

static void read_records(const char *path, int has_blobs) {
    sluice_ring ring;
    int result = has_blobs ? sluice_open_bodies(&ring, path, META_BYTES, SLUICE_OLDEST)
                           : sluice_open(&ring, path, FIXED_BYTES, SLUICE_OLDEST);

    while (can_continue(&ring, result)) {
        unsigned char record[META_BYTES + BLOB_BYTES_MAX];
        size_t blob_bytes = 0;
        result = has_blobs ? sluice_read_body(&ring, record, record + META_BYTES, BLOB_BYTES_MAX, &blob_bytes, WAIT_NS)
                           : sluice_read(&ring, record, WAIT_NS);
        if (result == SLUICE_RECORD) print_bytes("body", record, has_blobs ? META_BYTES + blob_bytes : FIXED_BYTES);
    }
}

int main(int count, char **words) {
    if (count != 3) return 2;
    setvbuf(stdout, NULL, _IOLBF, 0);

    if (strcmp(words[1], "feed") == 0) read_feed(words[2]);
    else read_records(words[2], strcmp(words[1], "blob") == 0);
    return 1;
}
