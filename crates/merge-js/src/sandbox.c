// One QuickJS runtime in a heap of its own. All its state is in that heap, so copying a snapshot
// back resets it, and a call that exceeds a limit can be abandoned with `longjmp`.

#include <setjmp.h>
#include <stdbool.h>
#include <sys/mman.h>

#define METER_DECLARATIONS_ONLY
#include "meter.h"
#include "quickjs.h"

// The steps between two checks for cancellation.
#define SLICE_STEPS 4000000
// The counted stack. A call of a small JavaScript function takes about 300 bytes.
#define MAX_STACK_BYTES (1 << 20)
#define BYTES_PER_STEP 32
// Four block sizes for each power of two.
#define SIZE_CLASSES 256

// The following declarations match those of `sandbox.rs`.
enum status { DONE, OUT_OF_STEPS, OUT_OF_MEMORY, TOO_DEEP, CANCELLED, NEEDS_STACK, BROKEN };

struct text {
    const char *bytes;
    size_t length;
};

struct call {
    uint64_t max_steps;
    size_t max_memory;
    // How much of the thread's stack the call may use.
    size_t thread_stack;
    bool (*is_cancelled)(const void *);
    const void *cancellation;
    char *log;
    size_t log_capacity;
    size_t log_length;
    uint64_t steps;
    // It is in the heap, and valid until the next call.
    struct text answer;
};

struct block {
    _Alignas(16) size_t size;
    struct block *next_free;
};

// The start of the heap.
struct heap {
    _Alignas(16) size_t used;
    struct block *free[SIZE_CLASSES];
    JSContext *context;
    // The functions that `prelude.js` returns.
    JSValue prelude;
};

struct sandbox {
    struct heap *heap;
    size_t capacity;
    // It has a mapping of its own, because `free` may keep the pages in the process.
    struct heap *snapshot;
    // The most that a call has used of the heap. Those pages stay resident.
    size_t peak;
};

struct run {
    struct call *call;
    uint64_t granted_steps;
    jmp_buf exit;
};

_Thread_local struct meter meridian_meter;
static _Thread_local struct run *running;

static _Noreturn void stop(enum status status) { _longjmp(running->exit, status); }

void meridian_next_slice(void) {
    struct call *call = running->call;
    while (meridian_meter.steps < 0) {
        uint64_t left = call->max_steps - running->granted_steps;
        uint64_t slice = left < SLICE_STEPS ? left : SLICE_STEPS;
        if (slice == 0) stop(OUT_OF_STEPS);
        if (running->granted_steps > 0 && call->is_cancelled(call->cancellation)) stop(CANCELLED);
        running->granted_steps += slice;
        meridian_meter.steps += slice;
    }
}

static void charge_bytes(size_t bytes) {
    if ((meridian_meter.steps -= 1 + bytes / BYTES_PER_STEP) < 0) meridian_next_slice();
}

void meridian_overflow(void) { stop(meridian_meter.stack < 0 ? TOO_DEEP : NEEDS_STACK); }

// Uses only operations that IEEE 754 defines exactly: products for the whole part of the exponent,
// and square roots for its fraction.
double meridian_pow(double base, double exponent) {
    if (!isfinite(base) || !isfinite(exponent) || base == 0) return pow(base, exponent);
    double whole, fraction = modf(fabs(exponent), &whole), result = 1;
    for (double power = base; whole > 0; whole = floor(whole / 2), power *= power) {
        charge_bytes(0);
        if (fmod(whole, 2) == 1) result *= power;
    }
    for (double root = sqrt(base); fraction > 0; root = sqrt(root)) {
        charge_bytes(0);
        fraction = modf(fraction * 2, &whole);
        if (whole == 1) result *= root;
    }
    if (exponent >= 0) return result;
    return isinf(result) ? meridian_pow(1 / base, -exponent) : 1 / result;
}

// Rounds a size up to that of its class, and returns the class.
static int size_class(size_t *size) {
    if (*size > running->call->max_memory) stop(OUT_OF_MEMORY);
    uint64_t last = (*size < 128 ? 128 : *size) - 1;
    int shift = 61 - __builtin_clzll(last);
    *size = ((last >> shift) + 1) << shift;
    return shift * 4 + (last >> shift & 3);
}

static void *extend(struct heap *heap, size_t bytes) {
    if (bytes > running->call->max_memory - heap->used) stop(OUT_OF_MEMORY);
    heap->used += bytes;
    return (char *)heap + heap->used - bytes;
}

static void *heap_malloc(void *opaque, size_t size) {
    struct heap *heap = opaque;
    struct block **list = &heap->free[size_class(&size)], *block = *list;
    if (block) *list = block->next_free;
    else block = extend(heap, sizeof *block + size);
    block->size = size;
    return block + 1;
}

static void *heap_calloc(void *opaque, size_t count, size_t size) {
    if (__builtin_mul_overflow(count, size, &size)) stop(OUT_OF_MEMORY);
    void *bytes = heap_malloc(opaque, size);
    charge_bytes(size);
    return memset(bytes, 0, size);
}

static size_t heap_size(const void *bytes) {
    return bytes ? ((const struct block *)bytes - 1)->size : 0;
}

static void heap_free(void *opaque, void *bytes) {
    if (!bytes) return;
    struct block *block = (struct block *)bytes - 1;
    struct block **list = &((struct heap *)opaque)->free[size_class(&block->size)];
    block->next_free = *list;
    *list = block;
}

static void *heap_realloc(void *opaque, void *bytes, size_t size) {
    struct heap *heap = opaque;
    size_t old = heap_size(bytes);
    if (!bytes) return heap_malloc(heap, size);
    if (size <= old) return bytes;
    if ((char *)bytes + old == (char *)heap + heap->used) {
        size_class(&size);
        extend(heap, size - old);
        ((struct block *)bytes - 1)->size = size;
        return bytes;
    }
    charge_bytes(old);
    void *moved = memcpy(heap_malloc(heap, size), bytes, old);
    heap_free(heap, bytes);
    return moved;
}

// Seeds the hash tables. Crafted collisions cost steps like any other work.
static int fixed_seed(void *opaque, uint8_t *bytes, size_t length) {
    uint64_t state = 1;
    for (size_t at = 0; at < length; at++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        bytes[at] = state >> 56;
    }
    return 0;
}

// `log(text)`. It takes the same steps whether or not the text is kept.
static JSValue host_log(JSContext *context, JSValueConst self, int count, JSValueConst *arguments) {
    struct call *call = running->call;
    size_t length, room = call->log_capacity - call->log_length;
    const char *text = JS_ToCStringLen(context, &length, arguments[0]);
    if (!text) return JS_EXCEPTION;
    if (length > room) length = room;
    memcpy(call->log + call->log_length, text, length);
    call->log_length += length;
    JS_FreeCString(context, text);
    return JS_UNDEFINED;
}

// Takes the pending exception as `{error, stack}`. The engine has a stack trace even if the thrown
// value is not an `Error`, but a `catch` would discard it.
static JSValue take_exception(JSContext *context) {
    enum { ERROR_BACK_TRACE = 2 };
    JSValue stack, thrown = JS_NewObjectProto(context, JS_NULL);
    js_std_cmd(ERROR_BACK_TRACE, context, &stack);
    JS_SetPropertyStr(context, thrown, "error", JS_GetException(context));
    JS_SetPropertyStr(context, thrown, "stack", stack);
    return thrown;
}

static JSModuleDef *refuse_import(JSContext *context, const char *name, void *opaque) {
    JS_ThrowReferenceError(context, "cannot import '%.100s'; bundle the function into one file", name);
    return NULL;
}

static JSValue checked(JSValue value) {
    if (JS_IsException(value)) stop(BROKEN);
    return value;
}

// Answers with a function of the prelude, or with its explanation of an exception.
static void answer(struct heap *heap, const char *name, JSValue argument) {
    JSContext *context = heap->context;
    JSValue result = argument;
    if (!JS_IsException(argument)) {
        JSValue function = JS_GetPropertyStr(context, heap->prelude, name);
        result = JS_Call(context, function, JS_UNDEFINED, 1, &argument);
    }
    if (JS_IsException(result)) {
        JSValue thrown = take_exception(context);
        JSValue explain = JS_GetPropertyStr(context, heap->prelude, "explain");
        result = checked(JS_Call(context, explain, JS_UNDEFINED, 1, &thrown));
    }
    struct text *text = &running->call->answer;
    text->bytes = JS_ToCStringLen(context, &text->length, result);
    if (!text->bytes) stop(BROKEN);
}

// Runs the top level of a module, and returns its exports.
static JSValue evaluate(JSContext *context, struct text source) {
    int flags = JS_EVAL_TYPE_MODULE | JS_EVAL_FLAG_COMPILE_ONLY;
    JSValue code = JS_Eval(context, source.bytes, source.length, "merge.js", flags);
    if (JS_IsException(code)) return code;
    JSModuleDef *module = JS_VALUE_GET_PTR(code);
    JSValue promise = JS_EvalFunction(context, code);
    if (JS_IsException(promise)) return promise;
    JSContext *of_job;
    while (JS_ExecutePendingJob(JS_GetRuntime(context), &of_job) != 0) {}
    switch (JS_PromiseState(context, promise)) {
    case JS_PROMISE_REJECTED:
        return JS_Throw(context, JS_PromiseResult(context, promise));
    case JS_PROMISE_PENDING:
        return JS_ThrowTypeError(context, "the top level awaits a promise that never settles");
    default:
        return JS_GetModuleNamespace(context, module);
    }
}

static void drop_snapshot(struct sandbox *sandbox) {
    if (sandbox->snapshot) munmap(sandbox->snapshot, sandbox->snapshot->used);
    sandbox->snapshot = NULL;
}

// The texts are the prelude and the source. A zero byte follows each.
static void load(struct sandbox *sandbox, const struct text *texts, size_t count) {
    static const JSMallocFunctions allocator = {
        heap_calloc, heap_malloc, heap_free, heap_realloc, heap_size,
    };
    struct heap *heap = sandbox->heap;
    if (sizeof *heap > running->call->max_memory) stop(OUT_OF_MEMORY);
    *heap = (struct heap){.used = sizeof *heap};
    JSRuntimeOptions options = {JS_RUNTIME_OPTIONS_VERSION, &allocator, heap, fixed_seed};
    JSRuntime *runtime = JS_NewRuntime3(&options);
    if (!runtime) stop(BROKEN);
    JS_SetMaxStackSize(runtime, 0);
    JS_SetModuleLoaderFunc(runtime, NULL, refuse_import, NULL);
    JSContext *context = heap->context = JS_NewContextRaw(runtime);
    // All but `WeakRef` and `performance`.
    if (!context || JS_AddIntrinsicBaseObjects(context) || JS_AddIntrinsicDate(context) ||
        JS_AddIntrinsicEval(context) || JS_AddIntrinsicRegExp(context) ||
        JS_AddIntrinsicJSON(context) || JS_AddIntrinsicProxy(context) ||
        JS_AddIntrinsicMapSet(context) || JS_AddIntrinsicTypedArrays(context) ||
        JS_AddIntrinsicPromise(context) || JS_AddIntrinsicAToB(context))
        stop(BROKEN);
    int flags = JS_EVAL_TYPE_GLOBAL | JS_EVAL_FLAG_STRICT;
    JSValue setup = checked(JS_Eval(context, texts[0].bytes, texts[0].length, "prelude", flags));
    JSValue log = JS_NewCFunction(context, host_log, "log", 1);
    heap->prelude = checked(JS_Call(context, setup, JS_UNDEFINED, 1, &log));
    answer(heap, "load", evaluate(context, texts[1]));
    drop_snapshot(sandbox);
    void *pages = mmap(NULL, heap->used, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (pages == MAP_FAILED) stop(BROKEN);
    sandbox->snapshot = memcpy(pages, heap, heap->used);
}

static void merge(struct sandbox *sandbox, const struct text *siblings, size_t count) {
    struct heap *heap = sandbox->heap;
    if (!sandbox->snapshot) stop(BROKEN);
    if (sandbox->snapshot->used > running->call->max_memory) stop(OUT_OF_MEMORY);
    charge_bytes(sandbox->snapshot->used);
    memcpy(heap, sandbox->snapshot, sandbox->snapshot->used);
    JSValue texts = JS_NewArray(heap->context);
    for (size_t at = 0; at < count; at++) {
        JSValue text = checked(JS_NewStringLen(heap->context, siblings[at].bytes, siblings[at].length));
        JS_DefinePropertyValueUint32(heap->context, texts, at, text, JS_PROP_C_W_E);
    }
    answer(heap, "merge", texts);
}

int meridian_js_call(struct sandbox *sandbox, struct call *call, bool is_load,
                     const struct text *texts, size_t count) {
    if (call->max_memory > sandbox->capacity) return BROKEN;
    struct run run = {call};
    running = &run;
    meridian_meter = (struct meter){
        .stack = MAX_STACK_BYTES,
        .stack_floor = (uintptr_t)__builtin_frame_address(0) - call->thread_stack,
        .heap = (uintptr_t)sandbox->heap,
    };
    int status = _setjmp(run.exit);
    if (status == DONE) (is_load ? load : merge)(sandbox, texts, count);
    // Read through the pointer, because a local variable may be stale after `longjmp`.
    running->call->steps = running->granted_steps - (meridian_meter.steps > 0 ? meridian_meter.steps : 0);
    running = NULL;
    if (sandbox->heap->used > sandbox->peak) sandbox->peak = sandbox->heap->used;
    return status;
}

// Reserves address space. Pages become memory only when the heap reaches them.
struct sandbox *meridian_js_new(size_t capacity) {
    struct sandbox *sandbox = malloc(sizeof *sandbox);
    if (!sandbox) return NULL;
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    *sandbox = (struct sandbox){mmap(NULL, capacity, PROT_READ | PROT_WRITE, flags, -1, 0), capacity};
    if (sandbox->heap != MAP_FAILED) return sandbox;
    free(sandbox);
    return NULL;
}

// How far the last call grew the heap beyond the snapshot.
size_t meridian_js_growth(const struct sandbox *sandbox) {
    return sandbox->snapshot ? sandbox->heap->used - sandbox->snapshot->used : 0;
}

// The memory that the heap and the snapshot occupy.
size_t meridian_js_size(const struct sandbox *sandbox) {
    return sandbox->peak + (sandbox->snapshot ? sandbox->snapshot->used : 0);
}

void meridian_js_free(struct sandbox *sandbox) {
    munmap(sandbox->heap, sandbox->capacity);
    drop_snapshot(sandbox);
    free(sandbox);
}
