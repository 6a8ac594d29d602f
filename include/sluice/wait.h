/* sluice/wait.h: wait for the records of a ring, and check its producer. A part of ring.h. Include sluice.h. */
#include "ring.h"

#ifndef SLUICE_WAIT_H
#define SLUICE_WAIT_H

#ifdef __cplusplus
extern "C" {
#endif

/* The kernel frees the producer's lock however it ends. */
static inline int sluice_lock_is_free_(int file) {
    int is_free = flock(file, LOCK_SH | LOCK_NB) == 0;
    if (is_free) flock(file, LOCK_UN);
    return is_free;
}

/* Whether the file at the path has a running producer. */
static inline int sluice_path_is_taken_(const sluice_ring *ring) {
    int file = open(ring->path_, O_RDONLY | O_NONBLOCK), is_taken = file >= 0 && !sluice_lock_is_free_(file);
    if (file >= 0) close(file);
    return is_taken;
}

/* What the lock, the path and the sign of life say about the producer: SLUICE_RESUMED is a running one. */
static inline int sluice_producer_(sluice_ring *ring, int64_t now) {
    uint64_t life = sluice_word_(ring, 120), head = sluice_head(ring);
    struct stat file;
    if ((uint32_t)(life >> 32) != ring->beat_ || ring->held_at_ == INT64_MIN) {
        ring->beat_ = (uint32_t)(life >> 32);
        ring->beat_at_ = now;
    }
    if (ring->held_at_ == INT64_MIN || now - ring->held_at_ >= SLUICE_CHECK_NS_) {
        ring->held_at_ = now;
        if (stat(ring->path_, &file) == 0 &&
            ((uint64_t)file.st_dev != ring->device_ || (uint64_t)file.st_ino != ring->inode_)) {
            /* A running producer keeps its readers, unless another one has taken the path. */
            int stays = !sluice_lock_is_free_(ring->file_) &&
                        (sluice_word_(ring, 64) == SLUICE_MOVING_ || !sluice_path_is_taken_(ring));
            ring->held_ = stays ? SLUICE_RESUMED : SLUICE_REPLACED;
        } else if (!ring->is_stopped_ || life != ring->stopped_life_ || head != ring->stopped_head_) {
            ring->is_stopped_ = sluice_lock_is_free_(ring->file_);
            ring->held_ = ring->is_stopped_ ? SLUICE_STOPPED : SLUICE_RESUMED;
            ring->stopped_life_ = life;
            ring->stopped_head_ = head;
        } else {
            ring->held_ = SLUICE_STOPPED;
        }
    }
    ring->check_at_ = now + (ring->beat_ ? SLUICE_BEAT_NS_ : SLUICE_CHECK_NS_);
    if (ring->held_ == SLUICE_RESUMED && ring->beat_ && now - ring->beat_at_ >= SLUICE_STALL_NS_) return SLUICE_STALLED;
    return ring->held_;
}

/* Opens the file that is at the path now as `next`, with the position and the counters of `ring`. */
static inline int sluice_map_next_(const sluice_ring *ring, sluice_ring *next) {
    *next = *ring;
    next->map_ = NULL;
    next->gate_ = NULL;
    next->file_ = -1;
    return sluice_map_(next);
}

/* Closes one of two readers that share their path. */
static inline void sluice_drop_(sluice_ring *ring) {
    ring->path_ = NULL;
    sluice_close(ring);
}

/* Continues at the same position in the file at the path, if that has the same ring. Returns 1 then. */
static inline int sluice_move_on_(sluice_ring *ring) {
    sluice_ring next;
    if (sluice_map_next_(ring, &next) != SLUICE_OK || next.incarnation != ring->incarnation ||
        next.capacity_ != ring->capacity_ || (next.device_ == ring->device_ && next.inode_ == ring->inode_)) {
        sluice_drop_(&next);
        return 0;
    }
    next.reported_ = ring->reported_;
    sluice_drop_(ring);
    *ring = next;
    return 1;
}

/* Leaves this ring for the one at the same path. */
static inline int sluice_follow_(sluice_ring *ring) {
    sluice_ring next;
    int code = sluice_map_next_(ring, &next);
    if (code != SLUICE_OK) {
        sluice_drop_(&next);
        memcpy(ring->error, next.error, sizeof ring->error);
        return code;
    }
    sluice_drop_(ring);
    *ring = next;
    /* What the new producer has already overwritten is lost for this reader. A mirror can begin with any sequence. */
    sluice_seek(ring, ring->is_sparse_ ? SLUICE_OLDEST : 1);
    return SLUICE_REPLACED;
}

#define SLUICE_AGAIN_ INT_MAX

/* Checks the producer. Reports a change once, after all records that the ring holds. */
static inline int sluice_check_producer_(sluice_ring *ring, int64_t now) {
    int found = sluice_producer_(ring, now);
    uint64_t seen = __atomic_load_n(sluice_slot_(ring, ring->next), __ATOMIC_ACQUIRE);
    uint64_t mark = sluice_word_(ring, 64);
    int has_more =
        (seen != SLUICE_BUSY_ && seen >= ring->next) || (ring->is_sparse_ && sluice_head(ring) >= ring->next);
    if (mark == SLUICE_MOVED_ || (mark == SLUICE_MOVING_ && (found == SLUICE_STOPPED || found == SLUICE_REPLACED))) {
        if (has_more || sluice_move_on_(ring) || !sluice_lock_is_free_(ring->file_)) return SLUICE_AGAIN_;
        if (sluice_word_(ring, 64) != mark) return SLUICE_AGAIN_;
        if (mark == SLUICE_MOVED_ && ring->moving_ != 2) {
            /* The new file is gone, with an unknown number of records. */
            ring->moving_ = 2;
            ring->lapped += ring->missing = 1;
            return SLUICE_LAPPED;
        }
    }
    if (found == ring->reported_) return SLUICE_AGAIN_;
    if (has_more) {
        ring->check_at_ = INT64_MIN;
        return SLUICE_AGAIN_;
    }
    if (found == SLUICE_REPLACED) {
        found = sluice_follow_(ring);
        return found == SLUICE_E_NOT_YET ? SLUICE_AGAIN_ : found;
    }
    return ring->reported_ = found;
}

/* Sleeps for `ns` nanoseconds, less than a second: between two tries to open a ring that does not exist yet. */
static inline void sluice_pause(int64_t ns) {
    struct timespec time;
    time.tv_sec = 0;
    time.tv_nsec = (long)ns;
    syscall(SYS_nanosleep, &time, NULL);
}

/* Sleeps until the producer publishes a record, at most `ns`. */
static inline void sluice_sleep_(sluice_ring *ring, uint32_t turns, int64_t ns) {
    struct timespec time;
    uint32_t value, count;
    /* Some producers never wake a reader, for example those of ringfire's Python package. */
    if (ns > 50000000) ns = 50000000;
    if (!ring->gate_) {
        if (turns < 1000)
            sched_yield();
        else
            sluice_pause(ns < 50000 ? ns : 50000);
        return;
    }
    time.tv_sec = 0;
    time.tv_nsec = (long)ns;
    value = __atomic_load_n(ring->gate_, __ATOMIC_ACQUIRE);
    __atomic_fetch_add(ring->gate_ + 1, 1, __ATOMIC_SEQ_CST);
    SLUICE_FENCE_(__ATOMIC_SEQ_CST);
    /* The producer publishes without a fence: this call (MEMBARRIER_CMD_GLOBAL_EXPEDITED) makes one in its threads. */
    syscall(SYS_membarrier, 2, 0, 0);
    if (sluice_head(ring) < ring->next) syscall(SYS_futex, ring->gate_, 0 /* FUTEX_WAIT */, value, &time, NULL, 0);
    count = __atomic_load_n(ring->gate_ + 1, __ATOMIC_RELAXED);
    while (count > 0 &&
           !__atomic_compare_exchange_n(ring->gate_ + 1, &count, count - 1, 1, __ATOMIC_SEQ_CST, __ATOMIC_RELAXED)) {
    }
}

/* One wait for a record. */
typedef struct sluice_wait_ {
    int64_t timeout, until;
    uint32_t turns;
    int has_begun, has_checked;
} sluice_wait_;

/* The timeout counts from the first call. */
static inline void sluice_begin_wait_(sluice_wait_ *wait, int64_t now) {
    if (wait->has_begun) return;
    wait->has_begun = 1;
    wait->until = wait->timeout < 0 || wait->timeout > INT64_MAX - now ? INT64_MAX : now + wait->timeout;
}

/* Passes a moment after a poll that found nothing. SLUICE_AGAIN_: poll again. */
static inline int sluice_idle_(sluice_ring *ring, sluice_wait_ *wait) {
    int polls = ring->spin || wait->turns < 32;
    int64_t now, left;
    if (++wait->turns == UINT32_MAX) wait->turns = 1000;
    if (polls && wait->turns % 64 != 0 && wait->timeout != 0) {
#if defined __x86_64__
        __builtin_ia32_pause();
#endif
        return SLUICE_AGAIN_;
    }
    now = sluice_now_();
    sluice_begin_wait_(wait, now);
    if (now >= wait->until && (wait->has_checked || now < ring->check_at_)) return SLUICE_EMPTY;
    if (now >= ring->check_at_) {
        wait->has_checked = 1;
        return sluice_check_producer_(ring, now);
    }
    left = (wait->until < ring->check_at_ ? wait->until : ring->check_at_) - now;
    if (!polls) sluice_sleep_(ring, wait->turns, left);
    return SLUICE_AGAIN_;
}

/* Waits for the next record, at most `timeout_ns` nanoseconds (SLUICE_FOREVER: without end), and checks the producer
 * meanwhile. */
static inline int sluice_read(sluice_ring *ring, void *record, int64_t timeout_ns) {
    sluice_wait_ wait = {timeout_ns, 0, 0, 0, 0};
    int got;
    while ((got = sluice_poll(ring, record)) == SLUICE_EMPTY) {
        got = sluice_idle_(ring, &wait);
        if (got != SLUICE_AGAIN_) break;
    }
    return got;
}

/* sluice_read for a ring with bodies: see sluice_poll_body. */
static inline int sluice_read_body(sluice_ring *ring, void *record, void *body, size_t room, size_t *bytes,
                                   int64_t timeout_ns) {
    sluice_wait_ wait = {timeout_ns, 0, 0, 0, 0};
    int got;
    while ((got = sluice_poll_body(ring, record, body, room, bytes)) == SLUICE_EMPTY) {
        got = sluice_idle_(ring, &wait);
        if (got != SLUICE_AGAIN_) break;
    }
    return got;
}

#ifdef __cplusplus
}
#endif

#endif
