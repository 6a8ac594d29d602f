// Sums up the IEX-TP packets of a file, so that card.py can compare millions of stored packets with the sent ones.
// The sum does not depend on their order, because each program takes the ports and channels in its own turns.
#include <string.h>

#include "records.h"

enum {
    // Behind Ethernet, IPv4 and UDP.
    PAYLOAD_AT = 42,
    IEX_HEADER_BYTES = 40,
    IEX_COUNT_AT = 14,
    // An Enhanced Packet Block of pcapng, in words of 32 bits (draft-ietf-opsawg-pcapng, section 4.3).
    PACKET_BLOCK = 6,
    CAPTURED_BYTES_AT = 5,
    FRAME_AT = 7,
};

// `Digest` of card.py.
struct digest {
    uint64_t messages, sum_of_hashes;
};

// Each byte of the UDP payload counts, and so the channel and the sequence number too. A store keeps no heartbeats.
static void add_frame(struct digest *digest, const uint8_t *frame, uint32_t bytes) {
    uint16_t messages = 0;
    if (bytes >= PAYLOAD_AT + IEX_HEADER_BYTES) memcpy(&messages, frame + PAYLOAD_AT + IEX_COUNT_AT, sizeof messages);
    if (messages == 0) return;
    uint64_t hash = bytes;
    for (uint32_t at = PAYLOAD_AT; at < bytes; at += sizeof hash) {
        uint64_t word;
        // The last word overlaps the one before it.
        memcpy(&word, frame + (at + sizeof word <= bytes ? at : bytes - sizeof word), sizeof word);
        hash = (hash ^ word) * 0x9e3779b97f4a7c15;
        hash ^= hash >> 29;
    }
    digest->messages += messages;
    digest->sum_of_hashes += hash;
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
