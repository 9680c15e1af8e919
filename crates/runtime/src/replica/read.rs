//! Local reads, and whether this replica is eligible to serve them.

use meridian_coordinator::message::{
    OutlineRequest, PageReply, PageRequest, PageRow, ReadKind, Refusal,
};
use meridian_crdt::{Row, RowVersion};
use meridian_service::KeyVersion;
use meridian_store::{Commit, StoreError};
use meridian_types::{
    Epoch, KeyspaceId, Millis, Mutation, NodeId, ReadClass, RowKey, TableId, Token, VnodeId,
    VnodeKind, broken,
};

use super::Replica;
use super::outlines::{MOST_LISTED, has_long_history};

/// The result of a local read.
pub(crate) struct Reading {
    pub(crate) version: RowVersion,
    /// The commit that must settle before the row is returned. Above ONE the reply counts towards a
    /// quorum, so a crash must not undo it.
    pub(crate) unsettled: Option<Commit>,
}

/// The digest that answers a read which accepts outlines, or one which does not.
pub(crate) fn digest_for(row: &Row, accepts_outline: bool) -> u128 {
    if accepts_outline { row.set_digest() } else { row.digest() }
}

impl Replica {
    /// Reads a page, and returns it with the commit that must settle first.
    pub(crate) fn read_page(&self, request: &PageRequest) -> Result<(PageReply, Commit), Refusal> {
        let PageRequest { keyspace, table, after, until, limit, prefix, kind, class, .. } = request;
        let (store, from) = (&self.store, after.as_ref());
        let page = match request.omits_histories {
            true => store.page_of_outlines(*table, from, *until, (*limit, prefix), MOST_LISTED),
            false => store.page(*table, from, *until, *limit, prefix),
        };
        let page = page.map_err(|error| self.refusal(&error))?;
        let vnode_of =
            |token: u64| self.cluster.topology().vnode_of(Token(u128::from(token) << 64));
        let first = vnode_of(after.as_ref().map_or(0, |after| after.token));
        let last = vnode_of(page.end.as_ref().map_or(*until, |end| end.token));
        for vnode in (first.0..=last.0).map(VnodeId) {
            self.admit_read(*keyspace, vnode, request.epoch, *class)?;
        }
        if !self.are_all_eligible(*keyspace, first, last, *class) {
            return Err(Refusal::Rebuilding);
        }
        let of_one = *class == ReadClass::One && !request.in_session;
        let at_once = of_one || broken(Mutation::AnswerUnsynced);
        let commit = if at_once { Commit::default() } else { self.store.latest() };
        let skipped = u32::try_from(page.examined - page.rows.len()).unwrap_or(u32::MAX);
        let rows = page.rows.into_iter().map(|(position, row)| {
            if request.omits_histories && has_long_history(&row, self.env.wall()) {
                return PageRow { position, row: None, digest: 0 };
            }
            let digest = row.digest();
            let row = (*kind == ReadKind::Data).then_some(row);
            PageRow { position, row, digest }
        });
        Ok((PageReply { rows: rows.collect(), end: page.end, skipped }, commit))
    }

    /// Whether this node may answer a read of a row in this vnode.
    pub(super) fn is_eligible(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        class: ReadClass,
    ) -> bool {
        let standing = self.store.standing(keyspace, vnode);
        // A joining replica answers in addition to a quorum of the current owners.
        let joins = || class != ReadClass::One && self.is_joining(keyspace, vnode);
        standing.answers(class) || is_check_disabled(standing.kind()) || joins()
    }

    /// Whether reads should prefer other replicas, because this one is likely to refuse or is
    /// suspected by the failure detector.
    pub(crate) fn is_doubtful(
        &self,
        node: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        class: ReadClass,
    ) -> bool {
        match node == self.env.id() {
            true => !self.is_eligible(keyspace, vnode, class),
            false => {
                self.cluster.is_suspect(node)
                    || self.cluster.peers().is_doubtful(node, keyspace, vnode, class)
            }
        }
    }

    /// Whether all vnodes from `first` to `last` are eligible for this read class.
    fn are_all_eligible(
        &self,
        keyspace: KeyspaceId,
        first: VnodeId,
        last: VnodeId,
        class: ReadClass,
    ) -> bool {
        let one = |vnode: u32| self.is_eligible(keyspace, VnodeId(vnode), class);
        self.store.all_answer(keyspace, first, last, class) || (first.0..=last.0).all(one)
    }

    /// Whether this replica's answer counts for a read of this class that was planned at `epoch`.
    pub(crate) fn check_read(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        epoch: Epoch,
        class: ReadClass,
    ) -> Result<(), Refusal> {
        self.admit_read(keyspace, vnode, epoch, class)?;
        if self.is_eligible(keyspace, vnode, class) { Ok(()) } else { Err(Refusal::Rebuilding) }
    }

    /// Changes with every write of the row, and when one of its values expires.
    pub(crate) fn row_version(&self, name: &RowKey, now: Millis) -> Result<KeyVersion, StoreError> {
        let version = self.store.key_version(name, now)?;
        let live = self.store.read(name)?.row.live(now).count() as u128;
        Ok(key_version(version, name.table, live))
    }

    /// Whether this replica may vote. One that has lost data must first inherit the others' promises.
    pub(crate) fn check_vote(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        epoch: Epoch,
    ) -> Result<(), Refusal> {
        self.check_epoch(keyspace, vnode, epoch)?;
        self.is_eligible(keyspace, vnode, ReadClass::Local).then_some(()).ok_or(Refusal::Rebuilding)
    }

    /// Reads a row for this read class, or says why the replica refuses.
    pub(crate) fn read_as(
        &self,
        row: &RowKey,
        class: ReadClass,
        epoch: Epoch,
        in_session: bool,
        outline: Option<(ReadKind, &OutlineRequest)>,
    ) -> Result<Reading, Refusal> {
        self.check_read(row.keyspace, row.vnode, epoch, class)?;
        let read = self.timed(row, |store| match outline {
            Some(outline) => self.read_outline(store, row, outline),
            None => store.read_with_commit(row),
        });
        let read = read.map_err(|error| self.refusal(&error))?;
        let at_once = class == ReadClass::One && !in_session || broken(Mutation::AnswerUnsynced);
        let unsettled = (!at_once && !self.store.is_settled(&read.commit)).then_some(read.commit);
        Ok(Reading { version: read.version, unsettled })
    }
}

/// Whether fault injection has disabled the eligibility check for this replica state.
fn is_check_disabled(kind: VnodeKind) -> bool {
    match kind {
        VnodeKind::Sound => false,
        VnodeKind::Suspect => broken(Mutation::ServeAfterUnclean),
        VnodeKind::Fresh => broken(Mutation::FreshAfterWipe),
        VnodeKind::Rebuilding => broken(Mutation::ReadWhileRebuilding),
    }
}

/// Adds to the store's version what changes without a write: the number of live values, by expiry,
/// and the table that holds them, by a truncation.
pub(super) fn key_version(stored: u128, table: TableId, live: u128) -> KeyVersion {
    KeyVersion(if live == 0 {
        stored
    } else {
        stored ^ live.reverse_bits() ^ (u128::from(table.0) << 64)
    })
}
