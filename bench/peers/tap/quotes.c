// Gives OPRA blocks invented quotes, so that a compressor has real work: random bytes do not shrink, and repeated ones shrink too well.
// The contents depend only on a block's group and sequence number. So both sides get equal bytes, and no lap repeats another.
#include <stdbool.h>

#include "records.h"

enum {
    // Behind Ethernet, IPv4 and UDP.
    PAYLOAD_AT = 42,
    // The last byte of the destination address, which is equal on both sides.
    GROUP_AT = 33,
    SEQUENCE_AT = 6,
    COUNT_AT = 10,
    CHECKSUM_AT = 19,
    BLOCK_HEADER_BYTES = 21,
    // generated.py puts the category of a quote behind the message's header.
    MESSAGE_HEADER_BYTES = 12,
    LONG_QUOTE = 'k',
    // The options of one channel.
    ROOTS = 40,
    EXPIRIES = 24,
    STRIKES = 60,
};

static const char PARTICIPANTS[] = "ABCDEHIJMNPQTWXZ";

// The option that was quoted last, and the state of the random numbers.
struct market {
    uint64_t random;
    uint32_t group, participant, root, expiry, strike;
};

// A random number below `end`, from SplitMix64.
static uint32_t below(struct market *market, uint32_t end) {
    uint64_t value = market->random += 0x9e3779b97f4a7c15;
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return (uint32_t)((value >> 32) * end >> 32);
}

// The same, but small numbers are more frequent.
static uint32_t skewed(struct market *market, uint32_t end) { return below(market, 1 + below(market, end)); }

static uint8_t *put(uint8_t *at, uint32_t value, int bytes) {
    while (bytes-- > 0) *at++ = (uint8_t)(value >> 8 * bytes);
    return at;
}

// A participant quotes neighbouring strikes of one expiry, and then the quotes move on.
static void move_on(struct market *market, bool is_first) {
    if (is_first || below(market, 3) == 0) market->participant = below(market, sizeof PARTICIPANTS - 1);
    if (is_first || below(market, 8) == 0) {
        market->root = market->group * ROOTS + skewed(market, ROOTS);
        market->expiry = skewed(market, EXPIRIES);
        market->strike = below(market, STRIKES);
    }
    market->strike = (market->strike + below(market, 3)) % STRIKES;
}

// Writes a short or long quote with a best bid behind it: 39 or 53 bytes. Returns its end.
static uint8_t *write_quote(struct market *market, uint32_t sequence, uint8_t *at) {
    uint8_t category = at[MESSAGE_HEADER_BYTES];
    bool is_long = category == LONG_QUOTE;
    int width = is_long ? 4 : 2;
    uint32_t bid = 5 + market->strike * market->strike / 2 + 17 * market->expiry + below(market, 3);

    at = put(at, PARTICIPANTS[market->participant], 1);
    at = put(at, category << 16 | ' ' << 8 | 'M', 3);
    at = put(at, 2 * sequence + below(market, 2), 4);
    at = put(at, market->participant % 2 ? 20 * sequence + below(market, 20) : 0, 4);

    for (uint32_t letter = 0, name = market->root * 2654435761u; letter < 4; letter++, name /= 26) *at++ = 'A' + name % 26;
    if (is_long) at = put(at, ' ' << 8, 2);
    at = put(at, ('A' + market->expiry) << 16 | (5 + market->expiry % 2 * 14) << 8 | 27, 3);

    if (is_long) *at++ = 'A';
    at = put(at, 50 * (1 + market->root % ROOTS + market->strike), width);
    if (is_long) *at++ = 'B';
    at = put(at, bid, width);
    at = put(at, 1 + skewed(market, 120), width);
    at = put(at, bid + 1 + market->strike / 8 + below(market, 3), width);
    at = put(at, 1 + skewed(market, 120), width);

    at = put(at, PARTICIPANTS[below(market, sizeof PARTICIPANTS - 1)] << 8 | 'B', 2);
    at = put(at, bid, 4);
    return put(at, 1 + below(market, 200), 4);
}

static void write_block(uint8_t *frame) {
    uint8_t *block = frame + PAYLOAD_AT;
    uint32_t sequence = 0;
    for (int byte = 0; byte < 4; byte++) sequence = sequence << 8 | block[SEQUENCE_AT + byte];
    struct market market = {.random = (uint64_t)frame[GROUP_AT] << 32 | sequence, .group = frame[GROUP_AT]};

    uint8_t *end = block + BLOCK_HEADER_BYTES;
    for (uint32_t index = 0; index < block[COUNT_AT]; index++) {
        move_on(&market, index == 0);
        end = write_quote(&market, sequence + index, end);
    }

    uint32_t sum = 0;
    put(block + CHECKSUM_AT, 0, 2);
    for (const uint8_t *byte = block; byte < end; byte++) sum += *byte;
    put(block + CHECKSUM_AT, sum, 2);
}

// Replaces the messages of these records. The caller must then set their UDP checksums.
int write_quotes(uint8_t *next, uint64_t bytes) {
    for (const uint8_t *end = next + bytes; next < end; next += size_of((struct record *)next))
        write_block(((struct record *)next)->frame);
    return 0;
}
