/* The test of the library: wrong calls give an error and its text, and a reader of sluice.h reads in one thread what
 * the library writes in another. Prints what is wrong. Usage: check RING STORE */
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include <sluice.h>
#include <sluice/history.h>
#include <sluice/store.h>
#include <sluice/write.h>

#define RECORDS 200000

static int faults;

static void missing(const char *what) {
    printf("missing: %s; last error \"%s\"\n", what, sluice_last_error());
    faults++;
}

/* Whether a call failed as it should: its error has this text. */
static void refused(int failed, const char *text) {
    if (failed && strstr(sluice_last_error(), text)) return;
    printf("%s, not \"%s\": \"%s\"\n", failed ? "another error" : "no error", text, sluice_last_error());
    faults++;
}

static sluice_writer *opened(const char *path, size_t bytes, uint64_t capacity, uint64_t body_bytes, uint32_t align,
                             const char *type_name) {
    sluice_writer_options options;
    memset(&options, 0, sizeof options);
    options.capacity = capacity;
    options.body_bytes = body_bytes;
    options.align = align;
    options.type_name = type_name;
    return sluice_writer_open(path, bytes, &options);
}

static void check_writer(const char *ring) {
    uint64_t record = 1;
    sluice_writer *writer;
    refused(!sluice_writer_open(NULL, 8, NULL), "the path is NULL");
    refused(!sluice_writer_open("/nowhere/ring", 8, NULL), "/nowhere/ring");
    refused(!sluice_writer_open(ring, 0, NULL), "record_bytes = 0");
    refused(!sluice_writer_open(ring, SIZE_MAX, NULL), "is too large");
    refused(!opened(ring, 8, 5, 0, 0, NULL), "capacity = 5");
    refused(!opened(ring, 8, UINT64_C(1) << 63, 0, 0, NULL), "is too large");
    refused(!opened(ring, 8, 8, 100, 0, NULL), "arena = 100");
    refused(!opened(ring, 8, 8, 0, 3, NULL), "align = 3");
    refused(!opened(ring, 8, 8, 0, 0, "\xff"), "type_name is not UTF-8");
    refused(sluice_write(NULL, &record, 1) == 0, "the writer is NULL");
    refused(sluice_write_body(NULL, &record, 0, NULL, 0) == 0, "the writer is NULL");
    sluice_writer_beat(NULL);
    sluice_writer_close(NULL);

    writer = opened(ring, sizeof record, 8, 0, 0, NULL);
    if (!writer) {
        missing("a ring");
        return;
    }
    refused(!sluice_writer_open(ring, 8, NULL), ring);
    refused(sluice_write(writer, NULL, 1) == 0, "records is NULL");
    refused(sluice_write(writer, &record, SIZE_MAX) == 0, "more than memory holds");
    refused(sluice_write(writer, &record, SIZE_MAX / 8) == 0, "more than memory holds");
    refused(sluice_write_body(writer, &record, 0, "body", 4) == 0, "4 bytes, but the arena holds at most 0");
    if (sluice_write(writer, NULL, 0) != 0 || sluice_write(writer, &record, 1) != 1) missing("one record");
    sluice_writer_close(writer);

    writer = opened(ring, sizeof record, 8, 256, 0, NULL);
    if (!writer) {
        missing("a ring with bodies");
        return;
    }
    refused(sluice_write_body(writer, NULL, 0, "body", 4) == 0, "record is NULL");
    refused(sluice_write_body(writer, &record, 0, NULL, 4) == 0, "body is NULL");
    refused(sluice_write_body(writer, &record, 0, "body", SIZE_MAX) == 0, "more than memory holds");
    refused(sluice_write_body(writer, &record, 0, "body", 1000) == 0, "1000 bytes, but the arena holds at most 256");
    if (sluice_write_body(writer, &record, 7, "body", 4) != 1) missing("a record with a body");
    sluice_writer_close(writer);
}

static void check_store(const char *path) {
    sluice_message message;
    sluice_store *store;
    int got;
    refused(!sluice_store_open(NULL), "the path is NULL");
    refused(!sluice_store_open("/nowhere"), "/nowhere");
    refused(sluice_store_select(NULL, NULL, 0, 0) == SLUICE_E_ARGUMENT, "the store is NULL");
    refused(sluice_store_read(NULL, &message) == SLUICE_E_ARGUMENT, "the store is NULL");
    sluice_store_close(NULL);
    store = sluice_store_open(path);
    if (!store) {
        missing("a store");
        return;
    }
    refused(sluice_store_read(store, &message) == SLUICE_E_ARGUMENT, "nothing is selected");
    refused(sluice_store_select(store, "nothing like it", 0, 0) == SLUICE_E_ARGUMENT, "nothing like it");
    if (sluice_store_select_sequences(store, NULL, 1, 2) != SLUICE_OK) missing("the sequences of the only stream");
    got = sluice_store_select_sequences(store, "iex-tp/", 100, 101);
    refused(sluice_store_read(store, NULL) == SLUICE_E_ARGUMENT, "the message is NULL");
    for (; got == SLUICE_OK; got = SLUICE_OK) {
        got = sluice_store_read(store, &message);
        if (got != SLUICE_RECORD) break;
        if (message.kind == SLUICE_MESSAGE && (message.sequence < 100 || message.sequence > 101 || message.bytes == 0))
            missing("a message of the selection");
    }
    if (got != SLUICE_EMPTY) missing("the end of the selection");
    sluice_store_close(store);
}

static void check_history(const char *ring, const char *store) {
    sluice_history_options options;
    sluice_history *feed;
    sluice_message message;
    sluice_writer *writer = opened(ring, sizeof(uint64_t), 8, 0, 0, NULL);
    memset(&options, 0, sizeof options);
    refused(sluice_history_open(NULL, ring, store, SLUICE_OLDEST, NULL) == SLUICE_E_ARGUMENT, "the feed is NULL");
    refused(sluice_history_open(&feed, NULL, store, SLUICE_OLDEST, NULL) == SLUICE_E_ARGUMENT, "the path is NULL");
    refused(sluice_history_open(&feed, "/nowhere/ring", store, 5, NULL) == SLUICE_E_NOT_YET, "/nowhere/ring");
    refused(sluice_history_open(&feed, ring, store, SLUICE_LATEST, NULL) == SLUICE_E_KIND && !feed, "no blobs");
    options.cursor = __FILE__;
    refused(sluice_history_open_at(&feed, ring, store, 0, &options) == SLUICE_E_SYSTEM, "is not a cursor file");
    refused(sluice_history_read(NULL, &message, 0) == SLUICE_E_ARGUMENT, "the feed is NULL");
    refused(sluice_history_save(NULL) == SLUICE_E_ARGUMENT, "the feed is NULL");
    sluice_history_close(NULL);
    sluice_writer_close(writer);
}

static void *write_records(void *writer) {
    uint64_t records[8], next = 1;
    while (next <= RECORDS) {
        int at;
        for (at = 0; at < 8; at++)
            records[at] = next++;
        if (sluice_write((sluice_writer *)writer, records, 8) != next - 1) return writer;
    }
    return NULL;
}

static void check_threads(const char *path) {
    sluice_writer *writer = opened(path, sizeof(uint64_t), 1024, 0, 0, NULL);
    pthread_t thread;
    sluice_ring ring;
    uint64_t record, read = 0;
    void *failed;
    if (!writer || sluice_open(&ring, path, sizeof record, SLUICE_OLDEST) != SLUICE_OK) {
        missing("a ring for two threads");
        return;
    }
    if (pthread_create(&thread, NULL, write_records, writer) != 0) {
        missing("a thread");
        return;
    }
    while (ring.next <= RECORDS) {
        int got = sluice_read(&ring, &record, SLUICE_FOREVER);
        if (got == SLUICE_RECORD && record != ring.next - 1) missing("the record of this sequence");
        if (got == SLUICE_RECORD) read++;
        if (got < 0) {
            missing(ring.error);
            return;
        }
    }
    if (pthread_join(thread, &failed) != 0 || failed) missing("all records are written");
    if (read + ring.lapped != RECORDS) missing("every record is read or counted");
    sluice_close(&ring);
    sluice_writer_close(writer);
}

int main(int count, char **words) {
    if (count != 3) return 2;
    check_writer(words[1]);
    check_store(words[2]);
    check_history(words[1], words[2]);
    check_threads(words[1]);
    return faults != 0;
}
