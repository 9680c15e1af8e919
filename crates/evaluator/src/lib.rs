//! The evaluator for typed tables: (snapshot of a slot, program) -> (replies, group of deltas).
//!
//! An [`Evaluation`] runs commands on a [`Snapshot`] and an overlay of its own pending writes. It
//! stores nothing: the caller takes the deltas from [`Evaluation::finish`] and stores all of them in
//! one batch, or drops them.
//!
//! - `program`: commands and programs, each all or nothing.
//! - `change`, `field`, `expiry`: what the steps of a change write.
//! - `bounded`: bounded counters.
//! - `items`: partitions of tables with sort keys.
//! - `edit`, `guard`, `siblings`: the rules that the keys of plain tables share with items and typed keys.
//! - `list`: commands on lists.
//! - `stream`: the rows of Redis streams.
//! - `read`: the parts of a key.
//! - `lookup`, `cardinality`: a key's type, size and ordered members, without a scan where possible.
//! - `overlay`: the rows of a key, pending writes included.
//! - `retry`: the reply to a retry, on a replica that only received the deltas.

#![deny(missing_docs)]

mod bounded;
mod budget;
mod cardinality;
mod change;
mod check;
pub mod context;
#[doc(hidden)]
pub mod edit;
mod expiry;
mod field;
pub mod guard;
mod items;
mod list;
mod lookup;
mod one_row;
mod overlay;
mod program;
mod read;
mod retry;
#[doc(hidden)]
pub mod siblings;
mod snapshot;
mod stop;
mod stream;
mod values;

#[doc(hidden)]
pub use bounded::Datacenters;
pub use budget::{MAX_GROUP_BYTES, MAX_READ_BYTES, MAX_REPLY_BYTES, MAX_ROWS_EXAMINED};
pub use check::{check_change, check_count, check_read};
pub use expiry::new_deadline;
pub use one_row::write_one_row;
pub use overlay::Write;
pub use program::{Evaluation, Settings};
pub use retry::{replay, results_bytes, saved_results};
pub use snapshot::{Rows, Snapshot};
pub use stop::{Preparation, Stop};
pub use values::{distinct_values, later_deadline, sibling_numbers, sibling_values};
