//! What a module may use.

/// Limits of one merge, and of the module itself. All are the same on every node, because a merge that
/// succeeds on one replica and fails on another gives readers different answers.
///
/// Fuel, memory and output are minimums, which grow with the input: see [`Budget`](crate::Budget).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Steps: about one for each simple instruction, more for copying memory. The default is some tenths
    /// of a second of one core, and thousands of times what merging two small values takes.
    pub fuel: u64,
    /// Linear memory, in bytes. What a merge holds on the node, besides input and output.
    pub memory_bytes: usize,
    /// The siblings together, with their lengths.
    pub input_bytes: usize,
    /// The merged value.
    pub output_bytes: usize,
    /// The module. A merge function is some kilobytes; one with a JSON parser about a hundred.
    pub module_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            fuel: 50_000_000,
            memory_bytes: 32 << 20,
            // Twice the cap on the siblings of a key, which concurrent writes can exceed.
            input_bytes: 64 << 20,
            output_bytes: 8 << 20,
            module_bytes: 1 << 20,
        }
    }
}
