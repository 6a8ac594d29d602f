/* Reads a store with store.h or history.h, and prints "complete" and the number of messages, or "incomplete".
 * Deletes the FILEs after the first message, as retention would. It has only 8 descriptors.
 * With "read-on", it reads all with store.h, and prints the number of messages before each damage and in all.
 * Usage: check_damage store|history|read-on STORE [FILE...] */
#define _POSIX_C_SOURCE 200809L
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include <sluice/history.h>
#include <sluice/store.h>

static int failed(void) {
    fprintf(stderr, "%s\n", sluice_last_error());
    return 1;
}

static int read_on(sluice_store *store) {
    sluice_message message;
    unsigned long messages = 0;
    int got;
    while ((got = sluice_store_read(store, &message)) != SLUICE_EMPTY) {
        if (got == SLUICE_E_DAMAGED)
            printf("damage after %lu, ", messages);
        else if (got != SLUICE_RECORD)
            return failed();
        else if (message.kind == SLUICE_MESSAGE)
            messages++;
    }
    printf("%lu messages\n", messages);
    sluice_store_close(store);
    return 0;
}

int main(int count, char **words) {
    const struct rlimit few = {8, 8};
    sluice_store *store = NULL;
    sluice_history *history = NULL;
    sluice_message message;
    unsigned long messages = 0;
    int got, file;
    if (count < 3) return 2;
    /* The program that runs the test may have passed on descriptors. */
    for (file = 3; file < 8; file++) close(file);
    if (setrlimit(RLIMIT_NOFILE, &few)) return 2;
    if (strcmp(words[1], "history") != 0) {
        store = sluice_store_open(words[2]);
        if (!store || sluice_store_select(store, NULL, INT64_MIN, INT64_MAX) != SLUICE_OK) return failed();
        if (strcmp(words[1], "read-on") == 0) return read_on(store);
    } else if (sluice_history_open(&history, "", words[2], SLUICE_OLDEST, NULL) != SLUICE_OK) {
        return failed();
    }
    for (;;) {
        got = store ? sluice_store_read(store, &message) : sluice_history_read(history, &message, SLUICE_FOREVER);
        if (got != SLUICE_RECORD || (message.kind == SLUICE_GAP && (message.flags & SLUICE_NOT_HELD))) break;
        if (message.kind == SLUICE_MESSAGE && messages++ == 0)
            for (file = 3; file < count; file++) unlink(words[file]);
    }
    if (got == (store ? SLUICE_EMPTY : SLUICE_STOPPED))
        printf("complete %lu%s\n", messages, sluice_store_warning(store) ? ", with a warning" : "");
    else if (got == SLUICE_RECORD || got == SLUICE_E_DAMAGED)
        puts("incomplete");
    else
        return failed();
    sluice_store_close(store);
    sluice_history_close(history);
    return 0;
}
