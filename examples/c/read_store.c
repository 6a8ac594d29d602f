/* Prints the messages of a store in sequence order. It needs the library: install the package sluice-dev.
 *
 *     cc -std=c11 -O2 examples/c/read_store.c $(pkg-config --cflags --libs sluice) -o read_store
 *     ./read_store DIR
 */
#include <inttypes.h>
#include <stdio.h>

#include <sluice/history.h>

int main(int count, char **words) {
    sluice_history *store;
    sluice_message message;
    int got, has_gap = 0;
    if (count != 2) {
        fprintf(stderr, "usage: read_store DIR\n");
        return 2;
    }
    /* Without a ring, it stops at the end of the store. */
    got = sluice_history_open(&store, "", words[1], SLUICE_OLDEST, NULL);
    while (got >= 0 && (got = sluice_history_read(store, &message, SLUICE_FOREVER)) == SLUICE_RECORD) {
        if (message.kind == SLUICE_GAP) {
            fprintf(stderr, "missing: %s %" PRIu64 " to %" PRIu64 "\n", message.stream, message.sequence, message.last);
            has_gap = 1;
        }
        if (message.kind == SLUICE_MESSAGE)
            printf("%s %" PRIu64 " %" PRId64 " %zu\n", message.stream, message.sequence, message.capture_ns,
                   message.bytes);
    }
    if (sluice_history_warning(store)) fprintf(stderr, "%s\n", sluice_history_warning(store));
    if (got < 0) fprintf(stderr, "%s\n", sluice_last_error());
    sluice_history_close(store);
    return got < 0 || has_gap;
}
