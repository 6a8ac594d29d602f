// Sums up the packets of a file, so that card.py can compare millions of stored packets with the sent ones.
// The sum does not depend on their order, because each program takes the ports and channels in its own turns.
#include <string.h>

#include "records.h"

enum {
    // Behind Ethernet, IPv4 and UDP.
    PAYLOAD_AT = 42,
    // The last byte of the destination address, which is equal on both sides.
    GROUP_AT = 33,
    IEX_HEADER_BYTES = 40,
    IEX_COUNT_AT = 14,
    MOLD_HEADER_BYTES = 20,
    MOLD_COUNT_AT = 18,
    OPRA_HEADER_BYTES = 21,
    OPRA_COUNT_AT = 10,
    CBOE_HEADER_BYTES = 8,
    CBOE_UNIT_AT = 3,
    CBOE_SEQUENCE_AT = 4,
    // As in generated.py.
    MIAX_PACKET_BYTES = 28,
    // An Enhanced Packet Block of pcapng, in words of 32 bits (draft-ietf-opsawg-pcapng, section 4.3).
    PACKET_BLOCK = 6,
    CAPTURED_BYTES_AT = 5,
    FRAME_AT = 7,
};

// `DIGEST_PROTOCOLS` of card.py.
enum protocol { IEX, MOLD, OPRA, CBOE, MIAX };

// `Digest` of card.py.
struct digest {
    uint64_t protocol, messages, sum_of_hashes;
};

static uint64_t mixed(uint64_t value) {
    value *= 0x9e3779b97f4a7c15;
    return value ^ value >> 29;
}

// `data` has at least 8 bytes.
static uint64_t hash_of(uint64_t seed, const uint8_t *data, uint32_t bytes) {
    uint64_t hash = mixed(seed << 16 | bytes);
    for (uint32_t at = 0; at < bytes; at += sizeof hash) {
        uint64_t word;
        // The last word overlaps the one before it.
        memcpy(&word, data + (at + sizeof word <= bytes ? at : bytes - sizeof word), sizeof word);
        hash = mixed(hash ^ word);
    }
    return hash;
}

// Cboe's sides have different packets, and a store has parts of both. So each message counts alone, with its unit and number.
static void add_cboe_messages(struct digest *digest, const uint8_t *payload, uint32_t bytes) {
    if (bytes < CBOE_HEADER_BYTES) return;
    uint32_t sequence;
    memcpy(&sequence, payload + CBOE_SEQUENCE_AT, sizeof sequence);

    for (uint32_t at = CBOE_HEADER_BYTES; at < bytes; sequence++) {
        uint32_t length = payload[at];
        if (length < sizeof(uint64_t) || at + length > bytes) return;
        digest->messages++;
        digest->sum_of_hashes += hash_of((uint64_t)sequence << 8 | payload[CBOE_UNIT_AT], payload + at, length);
        at += length;
    }
}

static uint32_t count_messages(enum protocol protocol, const uint8_t *payload, uint32_t bytes) {
    if (protocol == IEX && bytes >= IEX_HEADER_BYTES) return payload[IEX_COUNT_AT] | payload[IEX_COUNT_AT + 1] << 8;
    if (protocol == MOLD && bytes >= MOLD_HEADER_BYTES) return payload[MOLD_COUNT_AT] << 8 | payload[MOLD_COUNT_AT + 1];
    if (protocol == OPRA && bytes >= OPRA_HEADER_BYTES) return payload[OPRA_COUNT_AT];
    return protocol == MIAX ? bytes / MIAX_PACKET_BYTES : 0;
}

// The group and each byte of the UDP payload count, and so the sequence number too. A store keeps no heartbeats.
static void add_frame(struct digest *digest, const uint8_t *frame, uint32_t frame_bytes) {
    if (frame_bytes < PAYLOAD_AT) return;
    const uint8_t *payload = frame + PAYLOAD_AT;
    uint32_t bytes = frame_bytes - PAYLOAD_AT;
    if (digest->protocol == CBOE) {
        add_cboe_messages(digest, payload, bytes);
        return;
    }

    uint32_t messages = count_messages(digest->protocol, payload, bytes);
    if (messages == 0) return;
    digest->messages += messages;
    digest->sum_of_hashes += hash_of(frame[GROUP_AT], payload, bytes);
}

// Adds the pcap records of one side, or all of them if `side` is no side.
int add_records(struct digest *digest, const uint8_t *next, uint64_t bytes, uint64_t side) {
    for (const uint8_t *end = next + bytes; next + sizeof(struct record) <= end;) {
        const struct record *record = (const struct record *)next;
        next += size_of(record);
        if (next <= end && (side >= PORTS || side == record->side)) add_frame(digest, record->frame, record->bytes);
    }
    return 0;
}

int add_pcapng(struct digest *digest, const uint32_t *block, uint64_t bytes) {
    const uint32_t *end = block + bytes / 4;
    for (; block + FRAME_AT <= end && block[1] >= 4 && block + block[1] / 4 <= end; block += block[1] / 4)
        if (block[0] == PACKET_BLOCK) add_frame(digest, (const uint8_t *)(block + FRAME_AT), block[CAPTURED_BYTES_AT]);
    return 0;
}
