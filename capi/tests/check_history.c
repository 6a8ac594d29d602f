/* The test of history.h: begins in the past of a feed that is being published, continues at its cursor, then stops for
 * longer than the ring's records stay. Every message must come once, in order. The messages that a restart of the
 * capture missed must come as a gap. Then it reads the store without a ring, and forks. Prints what is wrong.
 * Usage: check_history RING STORE CURSOR LAST */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>

#include <sluice/history.h>

#define BEFORE_RESTART 1000
#define BEFORE_STOP    6000
#define STOP_NS        2000000000
#define MISSED_FIRST   20001
#define MISSED_LAST    20200

static uint64_t last;

static int wrong(const char *what) {
    printf("%s after message %" PRIu64 "; last error \"%s\"\n", what, last, sluice_last_error());
    return 1;
}

/* Reads messages up to `end`, or until the producer stops. */
static int read_to(sluice_history *feed, uint64_t end) {
    sluice_message message;
    while (last < end) {
        int got = sluice_history_read(feed, &message, 30 * INT64_C(1000000000));
        if (got == SLUICE_STOPPED) return 0;
        if (got == SLUICE_STALLED || got == SLUICE_RESUMED) continue;
        if (got != SLUICE_RECORD) return wrong(sluice_text(got));
        if (message.kind == SLUICE_GAP) {
            if (last + 1 != MISSED_FIRST || message.sequence != MISSED_FIRST || message.last != MISSED_LAST)
                return wrong("another gap");
            last = message.last;
        }
        if (message.kind != SLUICE_MESSAGE) continue;
        if (message.sequence != last + 1) return wrong("another message");
        if (!strstr(message.stream, "iex-tp/") || message.bytes == 0) return wrong("a message without stream or body");
        last = message.sequence;
    }
    return 0;
}

/* A process that owns the cursor, forks, and ends without closing its feed. Its child cannot save, and then waits for
 * the end of the pipe `go`. It writes one byte to the pipe `done`: 1 if the save was refused. */
static void owner(const char *store, const sluice_history_options *options, int go, int done) {
    sluice_history *feed;
    char is_refused;
    pid_t child;
    if (sluice_history_open(&feed, "", store, SLUICE_OLDEST, options) != SLUICE_OK) _exit(1);
    if (read_to(feed, 10) || sluice_history_save(feed) != SLUICE_OK || (child = fork()) < 0) _exit(1);
    if (child > 0) _exit(0);
    is_refused = read_to(feed, 20) == 0 && sluice_history_save(feed) == SLUICE_E_SYSTEM;
    if (write(done, &is_refused, 1) != 1 || read(go, &is_refused, 1) != 0) _exit(1);
    sluice_history_close(feed);
    _exit(0);
}

/* Without a ring, the store gives all messages up to `end`. The cursor has one owner, and a forked child is none. */
static int check_owner(const char *store, sluice_history_options options, uint64_t end) {
    sluice_history *feed, *second;
    int go[2], done[2], status;
    char is_refused = 0;
    pid_t parent;
    last = 0;
    if (remove(options.cursor) || pipe(go) || pipe(done) || (parent = fork()) < 0) return wrong("no process");
    close(parent == 0 ? go[1] : done[1]);
    if (parent == 0) owner(store, &options, go[0], done[1]);
    if (waitpid(parent, &status, 0) != parent || status != 0) return wrong("the owner has failed");
    if (read(done[0], &is_refused, 1) != 1 || !is_refused) return wrong("a child has saved");
    if (sluice_history_open(&feed, "", store, SLUICE_NEW, &options) != SLUICE_OK) return wrong("a child has the lock");
    close(go[1]);
    if (read(done[0], &is_refused, 1) != 0) return wrong("the child has not ended");
    if (sluice_history_open(&second, "", store, SLUICE_NEW, &options) != SLUICE_E_SYSTEM) return wrong("two owners");
    last = 10;
    if (read_to(feed, UINT64_MAX)) return 1;
    sluice_history_close(feed);
    if (last != end) return wrong("the end of the store");
    options.cursor = NULL;
    options.stream = "nope";
    if (sluice_history_open(&feed, "", store, SLUICE_OLDEST, &options) != SLUICE_OK) return wrong("no feed");
    status = sluice_history_warning(feed) && strstr(sluice_history_warning(feed), "nope") ? 0 : wrong("no warning");
    sluice_history_close(feed);
    return status;
}

int main(int count, char **words) {
    sluice_history_options options;
    sluice_history *feed;
    if (count != 5) return 2;
    memset(&options, 0, sizeof options);
    options.cursor = words[3];
    if (sluice_history_open(&feed, words[1], words[2], SLUICE_OLDEST, &options) != SLUICE_OK) return wrong("no feed");
    if (read_to(feed, BEFORE_RESTART)) return 1;
    /* The last message does not count as processed: it comes again. */
    sluice_history_close(feed);
    last = BEFORE_RESTART - 1;
    if (sluice_history_open(&feed, words[1], words[2], SLUICE_NEW, &options) != SLUICE_OK) return wrong("no feed");
    if (read_to(feed, BEFORE_RESTART + 1)) return 1;
    if (sluice_history_save(feed) != SLUICE_OK) return wrong("no position");
    sluice_history_close(feed);
    if (sluice_history_open(&feed, words[1], words[2], SLUICE_NEW, &options) != SLUICE_OK) return wrong("no feed");
    if (read_to(feed, BEFORE_STOP)) return 1;
    sluice_pause(STOP_NS);
    if (read_to(feed, UINT64_MAX)) return 1;
    sluice_history_close(feed);
    return last == strtoull(words[4], NULL, 10) ? check_owner(words[2], options, last) : wrong("the end");
}
