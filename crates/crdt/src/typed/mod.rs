//! Typed tables: how a key holds a set, a map or a counter, as rows of the causal core.
//!
//! An element is a row of its own ([`Subkey`] says where), and every row is a row of siblings like
//! any other: a write replaces what it has seen of it, and whatever was written at the same time
//! stays beside it. So nothing here decides how replicas become equal. What is here is the two ends:
//! an [`Operation`] becomes the delta of one row, and a row becomes the [`Element`] that a reader is
//! shown, whatever siblings it has.
//!
//! Where siblings are to become one value, that value is a join of theirs: of a [`Cell`] (a text and
//! what was counted on it), of the registers of a HyperLogLog, of what [`Head`] rows say.
//!
//! `DEL` of a collection is one write to its head row, whatever its size: see [`Mask`]. The rules are
//! those of the model `cleared`; `docs/data-types.md` has them, and what every two operations at the
//! same time give.

mod boundary;
#[doc(hidden)]
pub mod bounded;
mod cell;
mod checkpoint;
mod counts;
mod dead_rows;
mod decimal;
mod element;
mod expiry;
mod head;
#[doc(hidden)]
pub mod items;
#[doc(hidden)]
pub mod label;
mod limbs;
pub mod list;
mod mask;
mod number;
mod operation;
mod reclaim;
mod selection;
mod sketch;
mod slots;
#[doc(hidden)]
pub mod stream;
mod subkey;
mod tally;

pub use boundary::{Boundary, may_lose_boundary};
pub use cell::{Cell, Refused};
pub use checkpoint::{Checkpoint, observed_by};
pub use dead_rows::DeadRows;
pub use element::{Element, Reading};
pub(crate) use expiry::fuzz_lifetime;
pub use expiry::{Expired, Expiry, Forecast, Rebuild, Stage, Timeline};
pub use head::Head;
pub use mask::{Hiding, Mask, Purge};
pub use number::{TOMBSTONE_EXPIRY, detach_increment, increment, needs_reset, reset_cleared};
pub use operation::{Operation, Seen};
pub use reclaim::{Horizon, Leftovers, Reclaim, Rewrite, goes_with_row, is_tombstone};
pub use selection::{Selected, Selection, Span};
pub use sketch::{ROWS as SKETCH_ROWS, Registers, estimate};
pub use subkey::{Kind, Part, Subkey};
pub use tally::Tally;
