//! What replicas say to each other while they find out what the other one lacks.

use bytes::Bytes;
use meridian_crdt::{Closing, Evidence, Moment, Row, VnodeClock};
use meridian_types::{
    Asked, DcId, Epoch, Incarnation, KeyspaceId, Lives, Millis, NodeId, PeerStanding, TableId,
    Verdict, VnodeId,
};

use crate::{ClockChanges, Coverage, Reached};

/// From the puller to its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairRequest {
    /// Do our clocks differ, over all vnodes of the keyspace that we share?
    Compare {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// Digest over the clocks of all shared vnodes, in their order.
        digest: u128,
        /// Whether the asker gave up hints for the asked, which therefore lacks writes that no
        /// hint will bring.
        gaps: bool,
        /// Whether the asker makes good what it may have lost: then the answer says also of sound
        /// vnodes that they had a loss once.
        losses: bool,
        /// What the asker is not sound for: the asked need not wait until it asks itself. `None`: the
        /// asker has an older version, and does not say.
        unsound: Option<ReplicaStates>,
    },
    /// Requests a [`ClockReport`].
    Report(AskReport),
    /// Requests a [`NodeCoverage`].
    Coverage(AskCoverage),
    /// A page of the rows that the puller lacks.
    Pull(PullRequest),
    /// The first pages of several vnodes: most of what differs is a row here and there.
    PullMany(PullMany),
    /// Requests [`RepairReply::Receipts`].
    Receipts(AskReceipts),
    /// Tells a replica in the same datacenter of a pull from another one.
    Claim {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes that the sender wants to pull.
        vnodes: Vec<VnodeId>,
    },
    /// What can the asked say of these vnodes to somebody who wants to forget?
    Evidence {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The layout that the asker knows.
        layout: u64,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
    },
    /// Requests sweep reports, which come as [`RepairReply::Evidence`]. Only for upgraded nodes.
    Sweeps {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
    },
    /// Requests [`RepairReply::PendingSince`]. Only for upgraded nodes.
    PendingSince,
    /// What has the asked of the ended lives of a node?
    Lives {
        /// The node, if it is not the asker.
        of: Option<NodeId>,
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The layout that the asker knows.
        layout: u64,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
        /// The last of the lives.
        last: Incarnation,
        /// In which way.
        how: Asked,
    },
    /// What becomes of lives that were fenced.
    EndRound {
        /// The node whose lives these are, if it is not the asker.
        of: Option<NodeId>,
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
        /// The last of the lives.
        last: Incarnation,
        /// The round.
        round: u64,
        /// What becomes of them.
        verdict: Verdict,
    },
    /// A digest of what is stored in a part of a vnode.
    Digest(DigestPart),
    /// Some rows of a vnode, as they are stored.
    Inspect {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// Tables and keys.
        rows: Vec<(TableId, Bytes)>,
    },
    /// What a row of the asked has lost against its clock.
    PutBack {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// What is missing, with a context that covers what must not be there.
        row: PulledRow,
        /// The clock of a replica that has the row so.
        clock: VnodeClock,
    },
}

/// The shared vnodes that are not intact on the sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStates {
    /// Their states, in the order of the vnodes.
    pub vnodes: Vec<(VnodeId, PeerStanding)>,
    /// When the sender read them.
    pub version: StatesVersion,
}

/// Orders the [`ReplicaStates`] of one node, because its requests and replies overtake each other.
/// Earlier releases send the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatesVersion {
    /// A random number for each run of the node.
    pub process: u64,
    /// Rises before each reading.
    pub sequence: u64,
}

impl StatesVersion {
    /// Whether these states are known to have been read before the others.
    #[must_use]
    pub const fn precedes(self, other: Self) -> bool {
        self.process == other.process && self.sequence < other.sequence
    }
}

/// Asks how the clocks of the shared vnodes have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AskReport {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The cursor of the last report, or 0.
    pub since: u64,
    /// Whether the receiver has missed writes that no hint will bring.
    pub gaps: bool,
    /// How many of the receiver's writes are overdue at the sender.
    pub behind: u64,
    /// How old they may be, in milliseconds.
    pub behind_ms: u64,
    /// The sender's vnodes that are not intact.
    pub unsound: ReplicaStates,
}

/// The answer to [`AskReport`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockReport {
    /// The changes.
    pub changes: ClockChanges,
    /// The sender's vnodes that are not intact.
    pub unsound: ReplicaStates,
    /// A digest of the keyspaces that the sender knows, with their datacenters.
    pub keyspaces: u64,
    /// The sender's time.
    pub moment: Moment,
}

/// Asks up to when a node has the writes of some datacenters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AskCoverage {
    /// One keyspace, or all.
    pub keyspace: Option<KeyspaceId>,
    /// The datacenters.
    pub sources: Vec<DcId>,
    /// Whether to include the writes that only one of their replicas has.
    pub needs_all: bool,
    /// Set if a client waits: older reports are renewed at once.
    pub max_age_ms: Option<u64>,
}

/// The answer to [`AskCoverage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCoverage {
    /// As in [`ClockReport`].
    pub keyspaces: u64,
    /// The sender's time, to which those of the parts relate.
    pub moment: Moment,
    /// Each has a keyspace, the number of its layout, and a source.
    pub parts: Vec<(KeyspaceId, u64, DcId, Coverage)>,
    /// For the sources whose reports have stopped.
    pub reached: Vec<Reached>,
}

/// Asks for a digest of a part of a vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DigestPart {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// One table alone.
    pub table: Option<TableId>,
    /// What expires up to here does not count.
    pub cut: Millis,
    /// Where the part before ended.
    pub after: Option<PullPosition>,
    /// Where this one ends; `None`: wherever it is long enough.
    pub until: Option<PullPosition>,
    /// Whether the rows are listed.
    pub listed: bool,
}

/// Asks for rows of several vnodes: for each what a [`PullRequest`] without a position asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullMany {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnodes, each with what the puller has of it.
    pub vnodes: Vec<(VnodeId, VnodeClock)>,
    /// Most bytes of rows, all vnodes together. There is at least one row, where there is any.
    pub max_bytes: usize,
    /// Whether there is to be a page also where the puller has everything: it says how the peer stands.
    pub all: bool,
    /// As [`PullRequest::full`]; then there is one always.
    pub full: bool,
    /// As [`PullRequest::held`]: the first span of a vnode. Those that are not named have none.
    pub held: Vec<(VnodeId, HeldSpan)>,
    /// As [`PullRequest::stream`].
    pub stream: u64,
}

/// Asks for rows of one vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullRequest {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// What the puller has: rows that are wholly covered by it and have no context are not sent.
    pub clock: VnodeClock,
    /// Where the page before ended.
    pub after: Option<PullPosition>,
    /// Whether rows that the puller has seen are wanted too: for rebuilding replicas and new
    /// owners (rule 7, full pull).
    pub full: bool,
    /// Most bytes of the page's rows. A page always has at least one row.
    pub max_bytes: usize,
    /// What the puller has behind `after`, if all rows are wanted: a span that the peer has alike is not sent.
    pub held: Vec<HeldSpan>,
    /// Unless 0, the pages of a full pull with this number should come from one snapshot.
    pub stream: u64,
}

/// Asks for a page of the receipts of some vnodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AskReceipts {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The vnodes.
    pub vnodes: Vec<VnodeId>,
    /// Where the previous page ended; empty for the first.
    pub after: Bytes,
    /// The digest of the puller's own page at that position.
    pub digest: u64,
}

/// The answer to [`AskReceipts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledReceipts {
    /// As the store encodes them; empty if the puller's page is equal.
    pub receipts: Bytes,
    /// Where this page ends; `None` for the last.
    pub next: Option<Bytes>,
    /// The sender may lack the receipts of writes up to this time.
    pub lost_at: Millis,
}

/// Some of a puller's rows, one after the other. A span begins where the one before it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldSpan {
    /// Where it ends; `None`: with the vnode.
    pub until: Option<PullPosition>,
    /// Over the entries of its rows, in their order.
    pub digest: u128,
}

/// Where a pull's page ended: table by table, each in the order of the ring.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PullPosition {
    /// The table.
    pub table: TableId,
    /// The key as the store orders it inside the table.
    pub at: Bytes,
}

/// From the peer to the puller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairReply {
    /// The digests are equal: all clocks are.
    Same {
        /// The shared vnodes that the peer is not sound for, in their order, as they were before
        /// their clocks were looked at.
        unsound: ReplicaStates,
    },
    /// They are not.
    Differs {
        /// Digests of the clocks of the shared vnodes, in their order.
        digests: Vec<(VnodeId, u128)>,
        /// As in [`Self::Same`].
        unsound: ReplicaStates,
    },
    /// The changes of the peer's clocks.
    Report(ClockReport),
    /// Up to when the peer has the writes of some datacenters.
    Coverage(NodeCoverage),
    /// A page.
    Page(PullPage),
    /// First pages of several vnodes, as many as fit: what is not named is asked for again.
    Pages(PulledPages),
    /// A page of receipts.
    Receipts(PulledReceipts),
    /// The peer does not serve pulls of this vnode now.
    Refused(String),
    /// What the peer says of vnodes.
    Evidence(ToldEvidence),
    /// What the peer has of ended lives; of vnodes that it has lost something of, nothing.
    Lives(Vec<(VnodeId, Lives)>),
    /// The digest of a part of a vnode.
    Digested(DigestedPart),
    /// Rows, in the order that they were asked for in, and the clock of the same moment.
    Inspected {
        /// The clock.
        clock: VnodeClock,
        /// The rows.
        rows: Vec<Row>,
    },
    /// Whether the row has now what it had lost.
    PutBack(bool),
    /// Every write that the peer still has to deliver, now or later, has a later timestamp.
    PendingSince(Millis),
    /// Those vnodes of a [`RepairRequest::Claim`] that this replica pulls itself.
    Claimed(Vec<VnodeId>),
}

/// The digest of a part of a vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestedPart {
    /// Over the live rows, in their order.
    pub digest: u128,
    /// Rows that were looked at.
    pub rows: usize,
    /// Their bytes.
    pub bytes: usize,
    /// Where it ends; `None`: with the vnode. Perhaps before the end that was asked for.
    pub until: Option<PullPosition>,
    /// The live rows with their digests, if they were asked for.
    pub list: Vec<(TableId, Bytes, u128)>,
}

/// What a replica says to somebody who wants to forget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ToldEvidence {
    /// Its life: what is said does not outlive it.
    pub incarnation: Incarnation,
    /// The layout that it knows.
    pub layout: u64,
    /// What it says of each vnode; of one that it has lost something of, nothing.
    pub vnodes: Vec<(VnodeId, Evidence)>,
}

/// The first pages of several vnodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PulledPages {
    /// Vnodes of which the puller has everything that the peer has.
    pub covered: Vec<VnodeId>,
    /// The others, in the order that they were asked for in.
    pub pages: Vec<(VnodeId, PullPage)>,
}

/// A page of a pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PullPage {
    /// The peer's clock, of the same storage sequence number as the rows: their coverage. That of
    /// the first page is what the puller joins after the last one.
    pub clock: VnodeClock,
    /// What the peer can prove of the vnode, at the instant of its clock.
    pub standing: PeerStanding,
    /// What the peer has promised by then: requests that were planned with an older layout get no
    /// acknowledgement of it.
    pub fence: Epoch,
    /// How many of the puller's spans the peer has alike. The rows begin behind them; if it is all of them, the next
    /// page does.
    pub same: usize,
    /// The rows.
    pub rows: Vec<PulledRow>,
    /// Closed lives that the puller's clock does not name (rule 13).
    pub closings: Vec<Closing>,
    /// Where the next page starts; `None` after the last.
    pub next: Option<PullPosition>,
    /// Nothing is told: what the puller lacks was forgotten here when it had it, so it must pull in full, to see go
    /// what went (rule 8).
    pub must_sweep: bool,
    /// In a full pull: what every replica had when tombstones were collected, unless the puller has it all.
    pub collected: VnodeClock,
    /// On a first page within a datacenter: the peer's vote record, read before its clock.
    pub vote_record: Bytes,
}

/// A row of a pull's page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PulledRow {
    /// Its table.
    pub table: TableId,
    /// Its key.
    pub key: Bytes,
    /// The peer's version of it.
    pub row: Row,
}
