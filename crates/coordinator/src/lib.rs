//! The rules by which several replicas give one answer, as pure state machines. The runtime performs
//! their actions; `docs/internals/coordination.md` has every step and error.
//!
//! | Module | Decides |
//! |---|---|
//! | [`plan`], [`tally`] | Which replicas a level needs, and whether their answers meet it |
//! | [`offer`], [`key_fence`], [`leadership`], [`batch`], [`stage`] | The place of a write: by witnesses, votes or the batchlog |
//! | [`dedup`] | Whether a write is new, repeated or unknown, for every ordering |
//! | [`replicate`] | Who gets a copy or a hint of an ordered write, and when its client is answered |
//! | [`get`], [`page`], [`snapshot`] | Which replicas a read asks, and which it repairs |
//!
//! A *plan* ([`WritePlan`], [`ReadPlan`]) refuses a level that the live replicas cannot meet, before
//! anything is sent. A *tally* ([`Tally`]) counts the answers. A *machine* says what to do next.
//!
//! # The contract of `step`
//!
//! A machine is driven by `step(event, now, &mut actions)`. It owns no clock, socket, thread or
//! randomness: time is an argument, and a method such as [`PutMachine::next_wakeup`] says when
//! `TimePassed` is due. The caller performs the actions in order. `Reply` comes once and `Done` last,
//! and later events do nothing. A machine replies by its deadline, whichever events arrive.
//!
//! # Replicating a write
//!
//! Every ordering ends in the same [`PutMachine`].
//!
//! ```text
//! Minting ──Minted──▶ Replicating ──────────────────────────────────▶ Done
//!    │                 a copy to each local replica, and to one       every replica has
//!    │                 forwarder in every other datacenter;           acknowledged, has a hint
//!    │                 a hint for each that fails or stays silent     or is left to repair
//!    └─MintFailed─▶ Reply ─▶ Done
//! ```
//!
//! It replies `Ok` as soon as the level is met. If that becomes impossible or the deadline passes, it
//! replies with an error whose effect is unknown.
//!
//! # Reading a row
//!
//! ```text
//!            all agree: Reply                 the level's replicas have it: Reply
//!          ┌──────────────────▶ Done ◀───────────────────────────────┐
//! Matching ┤                                                         │
//! data +   └─ digests differ ─▶ Joining ──all data──▶ Repairing ─────┘
//! digests                       data from all         stale replicas get the joined row
//!    │
//!    └─ ONE, and others were asked: Reply ─▶ Lingering ─▶ repairs in the background ─▶ Done
//! ```
//!
//! A spare replaces a replica that fails, and the hedge timer asks one more. A page is read in the same
//! way, and its merge returns the rows that agree and the keys that differ.
//!
//! # Invariants
//!
//! - A request gets one reply. It is `Ok` only if the level is met, and the error of a write says
//!   "not applied" only if nothing was sent.
//! - A hint is not an acknowledgement, except at ANY, and no replica gets two hints for one write.
//! - A read above ONE returns a row that as many replicas hold as its level names, so a later read at
//!   that level does not see less.
#![deny(missing_docs)]

pub mod batch;
#[doc(hidden)]
pub mod cover;
pub mod dedup;
mod failure;
pub mod get;
mod joint;
pub mod key_fence;
mod lead;
pub mod leadership;
pub mod majority;
pub mod message;
pub mod offer;
pub mod page;
pub mod plan;
mod read_set;
pub mod replicate;
mod required;
mod silence;
pub mod snapshot;
pub mod stage;
pub mod tally;
#[cfg(test)]
mod testing;

pub use batch::{
    BatchAction, BatchDone, BatchEvent, BatchFailure, BatchMachine, BatchPlan, BatchWrite,
};
pub use failure::{Cause, Failure};
pub use get::{GetAction, GetActions, GetDone, GetEvent, GetMachine, GetOptions, HedgeBudget};
pub use lead::{leaders, may_coordinate};
pub use page::{PageAction, PageActions, PageDone, PageEvent, PageItem, PageMachine, PageTiming};
pub use plan::{ReadPlan, Segment, Segments, WritePlan};
pub use replicate::{PutAction, PutActions, PutDone, PutEvent, PutMachine, PutTiming, PutWrite};
pub use required::Access;
pub use silence::PeerSilence;
pub use tally::{Tally, Verdict};
