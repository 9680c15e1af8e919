//! Connections: they read commands, decide when each may run, and write the replies in order.

mod batcher;
pub(crate) mod blocking;
mod buffers;
mod client;
pub(crate) mod executor;
pub(crate) mod fuzzing;
pub(crate) mod linger;
pub(crate) mod merge_faults;
pub(crate) mod multi;
mod ordered_reads;
pub(crate) mod pipeline;
pub(crate) mod read_ahead;
pub(crate) mod server;
#[cfg(test)]
pub(crate) mod tests;
