//! What can go wrong in a replica's room, and what it means for the data.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use meridian_crdt::{Actor, DecodeError, Dot};
use meridian_types::{Epoch, KeyspaceId, StampTooFarAhead, TableId, TableName, VnodeId};

use crate::metadata::MetadataError;

/// An operation of the store failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The table is not in this node's catalog. Nothing was changed; the catalog may be on its way.
    #[error("table {0} is unknown to this node")]
    UnknownTable(TableId),
    /// The HLC has passed [`crate::LocalWrite::not_after`]. Nothing was changed.
    #[error("the write would get too late a timestamp")]
    StampTooLate,
    /// The keyspace is not in this node's catalog. Nothing was changed.
    #[error("keyspace {0} is unknown to this node")]
    UnknownKeyspace(KeyspaceId),
    /// The row names a keyspace that its table is not in. Nothing was changed.
    #[error("table {table} is in keyspace {actual}, not in {given}")]
    WrongKeyspace {
        /// The table.
        table: TableId,
        /// The keyspace of the request.
        given: KeyspaceId,
        /// The table's keyspace.
        actual: KeyspaceId,
    },
    /// The row names a vnode that its key does not lie in. Nothing was changed; the sender cuts the
    /// ring differently.
    #[error("the key belongs to vnode {actual}, not {given}")]
    WrongVnode {
        /// The vnode of the request.
        given: VnodeId,
        /// The key's vnode.
        actual: VnodeId,
    },
    /// There is no such vnode. Nothing was changed.
    #[error("vnode {vnode} does not exist; the ring has {count} vnodes")]
    NoSuchVnode {
        /// The vnode of the request.
        vnode: VnodeId,
        /// How many there are.
        count: u32,
    },
    /// The table is typed, and the key is no name of a row. Nothing was changed.
    #[error("the key is not a valid row name for typed table {0}")]
    NoRowName(TableId),
    /// A key that cannot be stored. Nothing was changed.
    #[error(transparent)]
    Key(#[from] meridian_types::KeyError),
    /// The stamp is too far ahead of this node's clock. Nothing was changed; it may be tried again
    /// when the clocks agree.
    #[error(transparent)]
    Stamp(#[from] StampTooFarAhead),
    /// The context of a write covers the dot that the write would get: this replica has forgotten
    /// writes of its own. Nothing was changed; the node must begin a new incarnation.
    #[error(
        "the context already covers {dot}, the next dot in vnode {vnode} of keyspace {keyspace}: \
         this replica has lost some of its own writes"
    )]
    ForgottenDot {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// The dot.
        dot: Dot,
    },
    /// The actor has no counter left in this vnode: a peer's clock claims that it wrote 2^64 - 1
    /// times. Nothing was changed; the node must begin a new incarnation.
    #[error("the dot counter of vnode {vnode} of keyspace {keyspace} is exhausted")]
    CountersExhausted {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
    },
    /// A full pull has gone by this row, from a replica that had seen the write when it began: it
    /// may have seen it go. Or the replica lacks the prerequisite of a write's context.
    /// Nothing was changed; it may be tried again when the replica has caught up.
    #[error(
        "this replica of vnode {vnode} of keyspace {keyspace} has yet to catch up with {dot}; \
         retry when it has"
    )]
    BehindPull {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// The write.
        dot: Dot,
    },
    /// The write is of a life that its node has ended, which the replicas are closing or have closed,
    /// and it is not among those that were applied (rule 13). Nothing was changed. Once the life is
    /// closed here as well, the write is taken for known.
    #[error(
        "incarnation {actor} is retired or being retired in vnode {vnode} of keyspace {keyspace}"
    )]
    Fenced {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// The life.
        actor: Actor,
    },
    /// The write is of a closed life, and no replica had it then: none will ever have it. Nothing was
    /// changed. Whoever keeps the write may store it under another dot.
    #[error("write {dot} was discarded by the replicas of vnode {vnode} of keyspace {keyspace}")]
    Void {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// The write.
        dot: Dot,
    },
    /// The vnode has other owners, and this replica forgets it. Nothing was changed.
    #[error("this node no longer replicates vnode {vnode} of keyspace {keyspace}")]
    Left {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
    },
    /// The write was planned with a layout that others rely on no more. Nothing was changed: plan it with a
    /// newer one.
    #[error(
        "the replicas of vnode {vnode} of keyspace {keyspace} have changed: the request uses \
         layout epoch {asked}, but {needs} is required"
    )]
    StaleEpoch {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// The write's layout.
        asked: Epoch,
        /// The oldest that is accepted.
        needs: Epoch,
    },
    /// Too many dots are given out to writes that are kept elsewhere. Nothing was reserved: ask
    /// another replica, or later.
    #[error("the limit of {limit} reserved dots has been reached")]
    TooManyReserved {
        /// The limit in force.
        limit: usize,
    },
    /// A stored row cannot be read. It is there, and must never be taken for a missing one.
    #[error(transparent)]
    Corrupt(Box<CorruptRow>),
    /// Work on a stored row has panicked. The row is unchanged, and the log names it.
    #[error("a row of table {table} is set aside after a panic; the node's log names it")]
    SetAside {
        /// The row's table.
        table: TableName,
    },
    /// A record of the store's own (clock, identity, catalog) cannot be read. Nothing was changed.
    #[error("the stored {record} is corrupt: {cause}")]
    CorruptRecord {
        /// What it is.
        record: String,
        /// What was found.
        cause: String,
    },
    /// A part of the data is lost, and the catalog that says what it belonged to is gone as well.
    /// Nothing was changed. The replica is rebuilt from the others if it starts with an empty data
    /// directory.
    #[error(
        "both data ({lost}) and the catalog that describes it are lost; move the data directory \
         aside and restart the node to rebuild it from other replicas"
    )]
    LostWithCatalog {
        /// What is lost.
        lost: String,
    },
    /// The storage engine failed; its error says what happened to the data.
    #[error(transparent)]
    Storage(#[from] meridian_lsm::Error),
    /// Metadata could not be read or written.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The data directory is somebody else's. Nothing was changed.
    #[error(transparent)]
    Foreign(Box<ForeignDirectory>),
    /// An option is out of range. Nothing was changed.
    #[error("{option} = {given} is not allowed; {allowed}")]
    InvalidOption {
        /// The option.
        option: &'static str,
        /// What was given.
        given: u64,
        /// What is allowed.
        allowed: String,
    },
    /// The operating system gave no thread for the storage engine.
    #[error("cannot start the threads of the storage engine: {0}")]
    Threads(std::io::Error),
    /// The store is closed. Nothing was changed.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Whether the disk holds something else than what was written to it.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt(_) | Self::CorruptRecord { .. } => true,
            Self::Storage(cause) => cause.is_corruption(),
            _ => false,
        }
    }

    /// The damaged file, where it is corruption and the file is known.
    #[must_use]
    pub fn damaged_file(&self) -> Option<&Path> {
        match self {
            Self::Corrupt(row) => row.file.as_deref(),
            Self::Storage(meridian_lsm::Error::Corruption { file, .. }) => Some(file),
            _ => None,
        }
    }

    /// Whether the disk is full: nothing was changed, and the store goes on by itself as soon as
    /// there is room.
    #[must_use]
    pub fn is_for_want_of_room(&self) -> bool {
        matches!(self, Self::Storage(cause) if cause.is_for_want_of_room())
            || matches!(self, Self::Metadata(cause) if cause.is_disk_full())
    }

    /// Whether a read was declined because it would have waited for the disk, see [`meridian_vfs::at_once()`]. Nothing was changed.
    #[must_use]
    pub fn would_wait(&self) -> bool {
        matches!(self, Self::Storage(cause) if cause.would_wait())
    }

    pub(crate) fn record(record: impl Into<String>, cause: &DecodeError) -> Self {
        Self::CorruptRecord { record: record.into(), cause: cause.to_string() }
    }
}

/// A row whose stored bytes are no row.
#[derive(Clone, Debug, thiserror::Error)]
#[error("row {} of table {table} is corrupt{}: {cause}", key.escape_ascii(), in_file(file.as_ref()))]
pub struct CorruptRow {
    /// The table.
    pub table: TableName,
    /// The row's key, or the part of the ring where the table cannot be read.
    pub key: Bytes,
    /// The damaged file, where it is known.
    pub file: Option<PathBuf>,
    /// What was found.
    pub cause: String,
}

fn in_file(file: Option<&PathBuf>) -> String {
    file.map_or_else(String::new, |file| format!(" in {}", file.display()))
}

/// A data directory that was written by another node, cluster, or with another ring.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the data directory {} has {what} {recorded}, but this node has {given}; nothing was \
     changed: correct the configuration, or set node.data_dir to this node's own directory",
    dir.display()
)]
pub struct ForeignDirectory {
    /// The directory.
    pub dir: PathBuf,
    /// What differs.
    pub what: &'static str,
    /// As recorded in the directory.
    pub recorded: String,
    /// As this node was configured.
    pub given: String,
}
