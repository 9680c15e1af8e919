//! The driver: clock, timers, links, threads. Carries out what the machines ask for.
//!
//! ```text
//! host           time, chance, tasks, threads and links: tokio's, or a simulated world's
//! serve/*        requests, resolved to rows
//!   put get page     each runs its machine where the request arrived
//!     exchange         waiting machines by call number; stepped by whoever brings the event
//! peer/*         messages of other nodes, done on the link's task
//! control        one task: hints to deliver, clocks to compare (meridian-node)
//! layouts/*      who holds what, decided for each datacenter by its own nodes
//!   hints repair/*   does so
//! ```
//!
//! Knows: how to keep time, reach other nodes, and do what an action says.
//! Must not know: quorum rules, protocols of doors, formats.
//!
//! Locks: a waiting request's own lock is the only one held while its actions are done; nothing
//! that is called with it held takes another request's lock.
#![deny(missing_docs)]
#![allow(
    clippy::disallowed_types,
    reason = "driver crate: nothing here depends on iteration order of standard maps"
)]

mod admission;
mod alarm;
mod background;
mod batches;
mod belonging;
mod catalog;
mod channels;
mod clock;
mod closing;
mod cluster;
mod control;
mod credit;
mod crowded;
mod diagnosis;
mod disk_reserve;
mod error;
mod exchange;
mod figures;
mod forgetting;
mod functions;
mod gate;
mod get;
mod grown;
mod handoff;
mod handshake;
mod heat;
mod hints;
mod host;
mod in_flight;
mod in_turn;
mod intents;
mod kept;
mod lag;
mod layouts;
mod leeway;
mod membership;
mod moves;
mod node;
mod options;
mod pace;
mod page;
mod parts;
mod peer;
mod peers;
mod placements;
mod put;
mod rebuild;
mod repair;
mod repair_budget;
mod replication;
mod serial;
mod serve;
mod session;
mod shards;
mod shares;
mod storage_failure;
mod tasks;
mod tokio_host;
mod verification;
mod wal_flusher;

pub use belonging::Misplaced;
pub use clock::ClockBehind;
pub use error::{StartError, StopError};
pub use figures::{Condition, Lost};
pub use forgetting::ForgettingSettings;
pub use functions::OwnFunctions;
pub use host::{Host, Linker, Network};
pub use layouts::{BeginError, DecideError, KnownLayouts, LearnError};
pub use meridian_crdt::SessionLimits;
pub use moves::{ChangeError, OwnersChange};
pub use node::Node;
pub use options::NodeOptions;
pub use parts::{Parts, Transport};
pub use placements::PlacementCache;
pub use tokio_host::TokioHost;
pub use verification::{VerificationSettings, Verified};
