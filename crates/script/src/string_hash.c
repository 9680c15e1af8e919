/* The hash of long Lua strings; see build.rs.
 *
 * A script that appends to a string in a loop hashes all of it each time. Lua's own bytewise hash
 * would push such scripts over the time limit, so this one reads four independent words a round. */

#include <stdint.h>
#include <string.h>

static inline uint64_t mix(uint64_t state, uint64_t word) {
    state = (state ^ word) * 0x9e3779b97f4a7c15u;
    return state ^ (state >> 32);
}

static inline uint64_t word_at(const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return word;
}

unsigned int meridian_string_hash(const char *bytes, size_t length) {
    uint64_t a = length, b = 1, c = 2, d = 3;
    for (; length >= 32; bytes += 32, length -= 32) {
        a = mix(a, word_at(bytes));
        b = mix(b, word_at(bytes + 8));
        c = mix(c, word_at(bytes + 16));
        d = mix(d, word_at(bytes + 24));
    }
    for (; length > 0; bytes++, length--) {
        a = mix(a, (unsigned char)*bytes);
    }
    return (unsigned int)mix(mix(mix(mix(0, a), b), c), d);
}
