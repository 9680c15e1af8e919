//! A safe interface to `sandbox.c`.
#![allow(unsafe_code, reason = "calls C")]

use std::ffi::{c_int, c_void};
use std::ptr::NonNull;

use crate::{Failure, Limits};

#[repr(C)]
struct Text {
    bytes: *const u8,
    length: usize,
}

#[repr(C)]
struct Call {
    max_steps: u64,
    max_memory: usize,
    thread_stack: usize,
    is_cancelled: unsafe extern "C" fn(*const c_void) -> bool,
    cancellation: *const c_void,
    log: *mut u8,
    log_capacity: usize,
    log_length: usize,
    steps: u64,
    answer: Text,
}

unsafe extern "C" {
    fn meridian_js_new(capacity: usize) -> *mut c_void;
    fn meridian_js_call(
        sandbox: *mut c_void,
        call: *mut Call,
        is_load: bool,
        texts: *const Text,
        count: usize,
    ) -> c_int;
    fn meridian_js_growth(sandbox: *const c_void) -> usize;
    fn meridian_js_size(sandbox: *const c_void) -> usize;
    fn meridian_js_free(sandbox: *mut c_void);
}

/// The thread that makes a call.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    /// How much of its stack the call may use.
    pub(crate) stack_bytes: usize,
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

/// A call needs more of the thread's stack. It had no effect, and can be repeated.
pub(crate) struct NeedsStack;

/// What a call gave.
pub(crate) struct Reply {
    /// An answer of `prelude.js`.
    pub(crate) answer: Result<Vec<u8>, Failure>,
    pub(crate) steps: u64,
    pub(crate) log: Vec<u8>,
}

/// A QuickJS runtime and its heap.
#[derive(Debug)]
pub(crate) struct Sandbox {
    raw: NonNull<c_void>,
    capacity: usize,
}

// SAFETY: All its state is in its heap. The thread-local state lasts for one call.
unsafe impl Send for Sandbox {}

impl Sandbox {
    /// Reserves a heap for calls with a memory limit of at most `capacity`.
    pub(crate) fn new(capacity: usize) -> Result<Self, Failure> {
        // SAFETY: It accepts any capacity, and returns null if it fails.
        let raw = NonNull::new(unsafe { meridian_js_new(capacity) });
        let raw = raw.ok_or_else(|| Failure::Crashed("cannot reserve its memory".into()))?;
        Ok(Self { raw, capacity })
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// The memory that the last merge added to the heap.
    pub(crate) fn growth(&self) -> usize {
        // SAFETY: The sandbox is alive.
        unsafe { meridian_js_growth(self.raw.as_ptr()) }
    }

    /// The memory that it occupies.
    pub(crate) fn size(&self) -> usize {
        // SAFETY: The sandbox is alive.
        unsafe { meridian_js_size(self.raw.as_ptr()) }
    }

    /// Runs the top level of the source. Every merge starts from the resulting state.
    pub(crate) fn load(
        &mut self,
        source: &str,
        limits: Limits,
        caller: Caller<'_>,
    ) -> Result<Reply, NeedsStack> {
        // The parser reads a zero byte after the end.
        let padded = [include_str!("prelude.js"), source].map(|text| format!("{text}\0"));
        let texts = padded.each_ref().map(|text| &text[..text.len() - 1]);
        self.call(true, &texts, limits, caller)
    }

    pub(crate) fn merge(
        &mut self,
        siblings: &[&str],
        limits: Limits,
        caller: Caller<'_>,
    ) -> Result<Reply, NeedsStack> {
        self.call(false, siblings, limits, caller)
    }

    fn call(
        &mut self,
        is_load: bool,
        texts: &[&str],
        limits: Limits,
        caller: Caller<'_>,
    ) -> Result<Reply, NeedsStack> {
        let text = |text: &&str| Text { bytes: text.as_ptr(), length: text.len() };
        let texts = Vec::from_iter(texts.iter().map(text));
        let mut log = vec![0; limits.log_bytes];
        let mut call = Call {
            max_steps: limits.steps,
            max_memory: limits.memory_bytes,
            thread_stack: caller.stack_bytes,
            is_cancelled,
            cancellation: (&raw const caller).cast(),
            log: log.as_mut_ptr(),
            log_capacity: log.len(),
            log_length: 0,
            steps: 0,
            answer: Text { bytes: std::ptr::null(), length: 0 },
        };
        // SAFETY: All pointers outlive the call, and `load` passes the two padded texts that it
        // needs. Its `longjmp` crosses no Rust frame.
        let status = unsafe {
            meridian_js_call(self.raw.as_ptr(), &raw mut call, is_load, texts.as_ptr(), texts.len())
        };
        let Text { bytes, length } = call.answer;
        let answer = match status {
            // SAFETY: A finished call leaves its answer in the heap.
            0 => Ok(unsafe { std::slice::from_raw_parts(bytes, length) }.to_vec()),
            1 => Err(Failure::OutOfSteps),
            2 => Err(Failure::OutOfMemory),
            3 => Err(Failure::TooDeep),
            4 => Err(Failure::Cancelled),
            5 => return Err(NeedsStack),
            _ => Err(Failure::Crashed("it threw a value that cannot be shown".into())),
        };
        log.truncate(call.log_length);
        Ok(Reply { answer, steps: call.steps, log })
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // SAFETY: Nothing else refers to the sandbox.
        unsafe { meridian_js_free(self.raw.as_ptr()) }
    }
}

/// # Safety
/// `caller` points to a live [`Caller`].
unsafe extern "C" fn is_cancelled(caller: *const c_void) -> bool {
    // SAFETY: See above.
    (unsafe { &*caller.cast::<Caller<'_>>() }.is_cancelled)()
}
