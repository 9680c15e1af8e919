//! The words of Meridian: keys, tokens, ids, the hybrid logical clock, consistency levels.
//!
//! Knows: what the words mean, how they are written, how long they may be.
//! Must not know: anything that acts. No time, randomness, files or sockets.
#![deny(missing_docs)]

pub mod catalog;
pub mod closing;
pub mod consistency;
pub mod crc16;
pub mod duration;
pub mod hlc;
pub mod ids;
pub mod kept;
pub mod key;
pub mod murmur3;
pub mod mutation;
pub mod place;
pub mod row_name;
pub mod spelling;
pub mod split;
pub mod standing;
pub mod state;
pub mod token;
pub mod varint;

pub use catalog::{
    Catalog, CatalogError, Compaction, Compression, ConflictPolicy, DatacenterDef, FirstNode,
    FunctionDef, KeyspaceDef, ModuleDef, ModuleId, OnMergeFault, Replication, Strength, TableDef,
    TableEdit, TableMerge, TableOptions, TableSettings,
};
pub use closing::{Asked, EndedLives, Lives, Verdict};
pub use consistency::{ConsistencyLevel, ParseConsistencyLevelError};
pub use hlc::{Hlc, HlcClock, Millis, StampTooFarAhead};
pub use ids::{
    BatchId, DcId, Epoch, Incarnation, KeyspaceId, NodeId, RequestId, TableId, VnodeId, WriteId,
};
pub use kept::KeptAs;
pub use key::{KeyError, Limits, TableName, TableNameError};
pub use mutation::{Mutation, broken, guarded};
#[cfg(debug_assertions)]
pub use mutation::{leave_out, leave_out_unguarded};
pub use place::{RingPosition, RowKey};
pub use row_name::RowName;
pub use split::SplitVnode;
pub use standing::{Goods, PeerStanding, ReadClass, VnodeKind};
pub use state::NodeState;
pub use token::{Partitioner, Token};
