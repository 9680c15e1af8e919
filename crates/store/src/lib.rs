//! A replica's own room: rows on the storage engine, vnode clocks, recent writes; identity, hints
//! and metadata.
//!
//! A table is a tree of the engine, ordered by the ring, so a vnode is one range of it. Every write
//! goes with the dot that names it, in one batch: the clock of a vnode says exactly which writes
//! its rows hold, also after a power cut. Mint, apply and join are one critical section per vnode
//! (`vnode`); whoever reads takes row and clock of one moment.
//!
//! The way of a write: find the table and the vnode (`tables`), lock the vnode, mint the dot and the
//! stamp, encode, hand the batch to the engine (`rows/write.rs`), note the dot, unlock; wait for
//! durability outside.
//!
//! Knows: rows, clocks, tables, the engine, this node's identity; what waits for other replicas.
//! Must not know: how other replicas are reached, consistency levels, who asked.
//!
//! Invariants:
//! - a dot is in the clock of a vnode if and only if its row holds its effect (rules 4 and 6);
//! - a dot is never minted twice: a new incarnation begins after anything but a tidy stop, durable
//!   before its first dot (rule 3, `meta/identity.rs`);
//! - a row that cannot be read is an error, never a missing row.
//!
//! ```
//! use std::{collections::BTreeMap, path::Path, sync::Arc};
//!
//! use meridian_store::{
//!     Identity, LocalWrite, MemMetadata, Store, StoreError, StoreOptions, WriteContext,
//! };
//! use meridian_types::catalog::Version;
//! use meridian_types::{Catalog, Incarnation, Millis, NodeId, TableName, TableOptions};
//! use meridian_vfs::MemFs;
//!
//! let now = Millis(1_700_000_000_000);
//! let (cluster, node_name) = ("example".to_owned(), "us-1".to_owned());
//! let (dc, rack) = ("us".to_owned(), "a".to_owned());
//! let identity = Identity { cluster, node: NodeId(1), node_name, dc, rack };
//! let (store, opened) = Store::open(
//!     Arc::new(MemFs::new()),
//!     Path::new("/data"),
//!     Arc::new(MemMetadata::new()),
//!     identity,
//!     StoreOptions { workers: 0, ..StoreOptions::default() },
//!     Incarnation(0x5eed), // a random number
//!     now,
//! )?;
//! assert!(opened.new_incarnation);
//!
//! let name: TableName = "geo.cities".parse().expect("a table's name");
//! let mut catalog = Catalog::default();
//! let replication = BTreeMap::from([("us".to_owned(), 1)]);
//! catalog.create_keyspace("geo", replication, Version::default()).expect("a keyspace");
//! catalog.create_table(&name, TableOptions::default(), Version::default()).expect("a table");
//! store.join_catalog(&catalog)?;
//!
//! let table = store.catalog().table(&name).cloned().expect("just created");
//! let row = store.row_key(&table, "geneva".into());
//! let put = |value: &'static str, context| LocalWrite {
//!     value: Some(value.into()),
//!     context,
//!     ..LocalWrite::default()
//! };
//! store.mint(&row, put("a", WriteContext::None), now)?;
//! store.mint(&row, put("b", WriteContext::None), now)?;
//! let version = store.read(&row)?;
//! assert_eq!(version.row.visible(now).count(), 2, "neither writer had seen the other");
//!
//! let seen = version.row.reader_context(&version.clock);
//! let minted = store.mint(&row, put("c", WriteContext::Seen(seen)), now)?;
//! store.wait(&minted.commit)?;
//! assert_eq!(store.read(&row)?.row.visible(now).count(), 1);
//! store.close()?;
//! # Ok::<(), StoreError>(())
//! ```

#![deny(missing_docs)]

mod collections;
mod error;
mod format;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod gc;
mod logs;
mod meta;
mod options;
mod recovery;
mod rows;
mod split;
mod store;
mod sync;
mod tables;
mod vnode;
mod watch;

pub use collections::cardinality::Counted;
pub use collections::lookup::{Field, Look};
pub use collections::operations::{KEY_ROWS_EXAMINED, KeyPage, TypedError, TypedWrite};
pub use collections::slot::{SlotKey, SlotTransaction, SlotWrite};
pub use collections::staging::StagedFor;
pub use error::{CorruptRow, ForeignDirectory, StoreError};
pub use gc::stability::{Asked, MAX_EVIDENCE_VNODES};
pub use gc::tombstones::{Collected, Collecting};
pub use gc::typed::{Reclaimed, Reclaiming};
pub use logs::batchlog::{
    BatchCounters, BatchError, Batches, KeptBatch, KeptWrite, MAX_BATCH_BYTES,
};
pub use logs::hints::{
    Fulfilment, GroupHint, HINT_WINDOW_MS, Hint, HintCounters, HintError, HintId, HintLimits,
    HintLog, HintMemory, Hints, Intent, Undelivered,
};
pub use logs::registers::{KeptVotes, RegisterError, Registers, VnodeRegisters};
pub use meta::identity::{Identity, require_new_incarnation};
pub use meta::metadata::{MemMetadata, Metadata, MetadataError, SledMetadata};
pub use options::{LogMode, StoreOptions};
pub use recovery::orphans::REISSUED_ROWS;
pub use recovery::ownership::{DROPPED_ROWS, Promise};
pub use recovery::rebuild::{Before, Mark, Progress};
pub use rows::mint_group::NewValue;
pub use rows::observer::{ChangeSource, RowObserver};
pub use rows::read::Read;
pub use rows::reserve_dots::{Reserved, ReservedDot, Reserving};
pub use rows::scan::{PAGE_BYTES, PAGE_ROWS_EXAMINED, StorePage};
pub use rows::write::{Applied, LocalWrite, Minted, WriteContext};
pub use rows::write_ids::{KnownGroup, KnownWrite, SavedReply};
pub use store::{Opened, Store};
pub use sync::full_sync::{FullPull, PagePosition, Swept};
pub use sync::pull::{PULL_ROWS_EXAMINED, VnodePage};
pub use sync::span_digests::HeldSpan;
pub use sync::verify::{Digested, Inspected, VERIFIED_BYTES, VERIFIED_ROWS, Verifying};
pub use tables::stats::{StoreStats, TableStats};
pub use vnode::heat::{COUNTED_KEYS, Heat, VnodeLoad};
pub use vnode::member_selection::Members;
pub use vnode::replica_state::{
    EndedPull, Goods, OtherReplicas, PeerStanding, ReadClass, Standing, VnodeKind, VnodeState,
};
pub use vnode::session_waiters::{Awaited, MAX_WAITING};
pub use watch::changes::{ChangePage, Changes, ChangesSince};
pub use watch::feed::{ChangedVnodes, NextChanges};

pub use meridian_lsm::{Commit, LogDriver, RateLimit, SyncPolicy, Unsynced};
