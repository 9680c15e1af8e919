//! One replica's data: rows and vnode clocks on the storage engine, and the node's identity, hints and
//! metadata. It knows nothing of the network or of consistency levels. `docs/internals/store.md`
//! describes its parts.
//!
//! Invariants:
//! - A dot is in a vnode's clock if and only if its row holds its effect, even after a power cut.
//! - A dot is never minted twice. Any start but one after a clean shutdown takes a new incarnation.
//! - A row that cannot be read is an error, never a missing row.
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

mod cache;
mod collections;
mod due;
mod engine;
mod error;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod gc;
mod index;
mod logs;
mod metadata;
mod mint;
mod node;
mod options;
mod recovery;
mod replica_state;
mod rows;
mod store;
mod sync;
mod tables;
mod vnode;
mod watch;
mod write;

pub use collections::cache_build::Counted;
pub use collections::slot::{SlotKey, SlotTransaction, SlotWrite, StagedFor};
pub use error::{CorruptRow, ForeignDirectory, StoreError};
pub use format::index_range::{IndexBound, IndexRange};
pub use format::key::PagePosition;
pub use format::term::IndexTerm;
pub use gc::histories::{AgedPage, AgedRow, AgedSearch};
pub use gc::pass::{Collected, Collecting};
pub use gc::peer_reports::{Asked, MAX_EVIDENCE_VNODES};
pub use gc::typed::{Reclaimed, Reclaiming};
pub use index::{IndexMerge, IndexPage, IndexScan, IndexState};
pub use logs::batchlog::{BatchCounters, BatchError, Batches, MAX_BATCH_BYTES};
pub use logs::hints::{
    Fulfilment, GroupHint, HINT_WINDOW_MS, Hint, HintCounters, HintError, HintId, HintLimits,
    HintLog, Hints, Intent, Undelivered,
};
pub use logs::kept_batch::{KeptBatch, KeptWrite};
pub use logs::registers::{KeptVotes, RegisterError, Registers, VnodeRegisters};
pub use metadata::{HintMemory, MemMetadata, Metadata, MetadataError, SledMetadata};
#[doc(hidden)]
pub use mint::receipts::pages::ReceiptPage;
pub use mint::write_ids::{KnownGroup, KnownWrite, SavedReply};
pub use node::identity::{Identity, require_new_incarnation};
pub use options::{LogMode, StoreOptions};
pub use recovery::orphans::REISSUED_ROWS;
pub use recovery::ownership::{DROPPED_ROWS, Promise};
pub use recovery::rebuild::{Before, Progress};
pub use recovery::startup::Opened;
pub use replica_state::{
    EndedPull, Goods, OtherReplicas, PeerStanding, ReadClass, Standing, VnodeKind, VnodeState,
};
pub use rows::apply::Applied;
pub use rows::read::{KEY_ROWS_EXAMINED, KeyPage, PAGE_BYTES, PAGE_ROWS_EXAMINED, Read, StorePage};
pub use rows::reserve_dots::{Reserved, ReservedDot, Reserving};
pub use rows::write::{LocalWrite, Minted, NewValue, WriteContext};
pub use store::Store;
pub use store::due::{Backlog, DueEntries};
pub use store::stats::{StoreStats, TableStats};
pub use store::sync::FullPull;
pub use sync::full_sync::Swept;
pub use sync::pull::{PULL_ROWS_EXAMINED, PullSource, VnodePage};
pub use sync::span_digests::HeldSpan;
pub use sync::verify::{Digested, Inspected, VERIFIED_BYTES, VERIFIED_ROWS, Verifying};
#[doc(hidden)]
pub use tables::wanted::WantedRow;
pub use vnode::feed::{ChangedVnodes, Interest, Subscription};
pub use vnode::heat::{COUNTED_KEYS, Heat, VnodeLoad};
pub use vnode::overwritten::OverwrittenExpiry;
pub use vnode::session_waiters::{Awaited, MAX_WAITING};
pub use watch::changes::{
    ChangePage, Changes, ChangesSince, Listing, ViewedRow, ViewedRows, VnodeView,
};
pub use watch::expiring::{ExpirySearch, ViewedKeys};
pub use write::{ChangeSource, RowObserver};

pub use meridian_lsm::{Commit, LogDriver, RateLimit, SyncPolicy, Unsynced};
