//! Serves the reads and read repairs of other nodes.

use std::sync::Arc;

use meridian_coordinator::message::{OutlineRequest, PageRequest, ReadKind, Refusal, ReplicaReply};
use meridian_crdt::{Context, Row};
use meridian_types::{Epoch, ReadClass, RowKey};
use meridian_vfs::at_once;

use super::ReplicaServer;
use crate::env::{Spawner, millis};
use crate::load::holder_of;
use crate::net::Caller;
use crate::replica::Replica;
use crate::replica::read::{Reading, digest_for};

/// How a row is to be read.
type How = (ReadKind, ReadClass, Epoch, Option<Box<OutlineRequest>>);

impl ReplicaServer {
    fn read_now(
        self: &Arc<Self>,
        caller: Caller,
        row: &RowKey,
        (kind, class, epoch, outline): How,
        in_session: bool,
    ) {
        let answer = (kind, outline.is_some());
        let read_from = move |replica: &Replica, row: &RowKey| {
            replica.read_as(row, class, epoch, in_session, outline.as_deref().map(|it| (kind, it)))
        };
        if let Some(read) = at_once(|| read_from(&self.replica, row)) {
            return self.answer_read(caller, answer, read);
        }
        let Ok(permit) = self.load.peer_limits.cold_reads.try_claim(holder_of(caller.node), 1)
        else {
            return self.rpc.answer(caller, ReplicaReply::Refused(Refusal::Overloaded));
        };
        let timeout = millis(self.env.options().request_timeout);
        let until = caller.deadline.unwrap_or_else(|| self.env.now().plus(timeout));
        let (replica, row) = (Arc::clone(&self.replica), row.clone());
        self.spawn(move |this| async move {
            let read = move || read_from(&replica, &row);
            let read = this.replica.disk.run(until, read).await;
            this.answer_read(caller, answer, read.and_then(|read| read));
            drop(permit);
        });
    }

    fn answer_read(
        self: &Arc<Self>,
        caller: Caller,
        (kind, accepts_outline): (ReadKind, bool),
        read: Result<Reading, Refusal>,
    ) {
        let Reading { version, unsettled } = match read {
            Ok(reading) => reading,
            Err(refusal) => return self.rpc.answer(caller, ReplicaReply::Refused(refusal)),
        };
        if self.rpc.is_late(caller) {
            return self.rpc.answer(caller, ReplicaReply::Refused(Refusal::DeadlinePassed));
        }
        let reply = match kind {
            ReadKind::Data => ReplicaReply::Row(version),
            ReadKind::Digest => ReplicaReply::Digest(digest_for(&version.row, accepts_outline)),
        };
        match unsettled {
            None => self.rpc.answer(caller, reply),
            Some(commit) => self.answer_when_committed(caller, reply, &commit),
        }
    }

    /// Reads once this replica has caught up with the session and any staged writes, or refuses.
    pub(crate) fn serve_read(
        self: &Arc<Self>,
        caller: Caller,
        row: RowKey,
        how: How,
        seen: Option<Context>,
        is_isolated: bool,
    ) {
        let isolation = is_isolated.then_some(how.1);
        if self.replica.is_row_ready(&row, isolation, seen.as_ref()) {
            return self.read_now(caller, &row, how, seen.is_some());
        }
        self.spawn(move |this| async move {
            match this.replica.wait_for_row(&row, isolation, seen.as_ref()).await {
                Ok(()) => this.read_now(caller, &row, how, seen.is_some()),
                Err(refusal) => this.rpc.answer(caller, ReplicaReply::Refused(refusal)),
            }
        });
    }

    /// As [`Self::serve_read`], for a page.
    pub(crate) fn serve_page(self: &Arc<Self>, caller: Caller, request: PageRequest) {
        if self.replica.is_page_ready(&request) {
            return self.answer_page(caller, request);
        }
        self.spawn(move |this| async move {
            match this.replica.wait_for_page(&request).await {
                Ok(()) => this.answer_page(caller, request),
                Err(refusal) => this.rpc.answer(caller, ReplicaReply::Refused(refusal)),
            }
        });
    }

    /// Applies a read repair.
    pub(crate) fn serve_read_repair(
        self: &Arc<Self>,
        caller: Caller,
        row: &RowKey,
        version: &Row,
        coverage: &Context,
        epoch: Epoch,
    ) {
        let joined = self.replica.repair(row, version, coverage).and_then(|commit| {
            self.replica.check_epoch(row.keyspace, row.vnode, epoch).map(|()| commit)
        });
        match joined {
            Ok(commit) => self.answer_when_committed(caller, ReplicaReply::Joined, &commit),
            Err(refusal) => self.rpc.answer(caller, ReplicaReply::Refused(refusal)),
        }
    }

    /// Replies with a page once it is as durable as the read class requires.
    fn answer_page(self: &Arc<Self>, caller: Caller, request: PageRequest) {
        let Ok(permit) = self.load.peer_limits.blocking.try_claim(holder_of(caller.node), 1) else {
            return self.rpc.answer(caller, ReplicaReply::Refused(Refusal::Overloaded));
        };
        self.block(move |this| {
            let late = || Err(Refusal::DeadlinePassed);
            let read =
                if this.rpc.is_late(caller) { late() } else { this.replica.read_page(&request) };
            let read = if this.rpc.is_late(caller) { late() } else { read };
            match read {
                Ok((page, commit)) => {
                    this.answer_when_committed(caller, ReplicaReply::Page(page), &commit);
                }
                Err(refusal) => this.rpc.answer(caller, ReplicaReply::Refused(refusal)),
            }
            drop(permit);
        });
    }
}
