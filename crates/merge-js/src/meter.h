// Included before each source file of QuickJS. It counts steps and stack in terms of the C source,
// so the counts do not depend on the compiler or its options, and no built-in escapes them.
#pragma once

#include <math.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

struct meter {
    // What is left of the current slice of steps.
    int64_t steps;
    // What is left of the counted stack. A frame takes a fixed size, and what it allocates.
    ptrdiff_t stack;
    // The lowest address of the thread's stack that may be used.
    uintptr_t stack_floor;
    // The start of the heap. Hashes of addresses are relative to it.
    uintptr_t heap;
};

extern _Thread_local struct meter meridian_meter __attribute__((tls_model("initial-exec")));

// These leave the engine with `longjmp` when a limit is exceeded.
__attribute__((cold)) void meridian_next_slice(void);
__attribute__((cold, noreturn)) void meridian_overflow(void);

double meridian_pow(double base, double exponent);

#ifndef METER_DECLARATIONS_ONLY

#define METER_FRAME_BYTES 256
#define METER_BYTES_PER_STEP 32

static inline __attribute__((always_inline)) int meter_charge(size_t steps) {
    if (__builtin_expect((meridian_meter.steps -= steps) < 0, 0)) meridian_next_slice();
    return 1;
}

static inline size_t meter_bytes(size_t bytes) {
    meter_charge(bytes / METER_BYTES_PER_STEP);
    return bytes;
}

static inline __attribute__((always_inline)) ptrdiff_t meter_push(size_t bytes) {
    ptrdiff_t before = meridian_meter.stack;
    uintptr_t top = (uintptr_t)__builtin_frame_address(0) - bytes;
    if ((meridian_meter.stack -= bytes) < 0 || top < meridian_meter.stack_floor) meridian_overflow();
    return before;
}

static inline void meter_pop(ptrdiff_t *before) { meridian_meter.stack = *before; }

// A search pays for the bytes that it passed.
static inline void *meter_memchr(const void *bytes, int wanted, size_t length) {
    const char *found = memchr(bytes, wanted, length);
    meter_bytes(found ? (size_t)(found - (const char *)bytes) : length);
    return (void *)found;
}

// `build.rs` puts this at the start of each function.
#define METER_FRAME \
    ptrdiff_t meter_before __attribute__((cleanup(meter_pop))) = meter_push(METER_FRAME_BYTES);
#define METER_OFFSET(pointer) ((pointer) ? (uintptr_t)(pointer) - meridian_meter.heap : 0)

// Every repetition is a step. The interpreter reaches each instruction by a `goto`.
#define for(...) for (__VA_ARGS__) if (!meter_charge(1)) {} else
#define while(...) while ((__VA_ARGS__) && meter_charge(1))
#define goto if (!meter_charge(1)) {} else goto

#undef alloca
#undef memchr
#undef memcmp
#undef memcpy
#undef memmove
#undef memset
#undef strlen
#define alloca(bytes) (meter_push(bytes), __builtin_alloca(bytes))
#define memchr(bytes, wanted, length) meter_memchr(bytes, wanted, length)
#define memcmp(a, b, length) memcmp(a, b, meter_bytes(length))
#define memcpy(to, from, length) memcpy(to, from, meter_bytes(length))
#define memmove(to, from, length) memmove(to, from, meter_bytes(length))
#define memset(to, byte, length) memset(to, byte, meter_bytes(length))
#define strlen(text) meter_bytes(strlen(text))

// The time zone is UTC, and C libraries round `pow` differently.
#define localtime_r gmtime_r
#define pow meridian_pow

#endif
