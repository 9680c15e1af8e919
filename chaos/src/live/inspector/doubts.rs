//! The keys that may or may not have been damaged.

use std::collections::BTreeMap;

use crate::application::{ADVICE, Loss};
use crate::history::{FindingKind, Gap};

/// The number of keys and the first of them, by table, kind and the reason for the doubt.
#[derive(Default)]
pub(super) struct Doubts(BTreeMap<(String, FindingKind, Loss), (u64, String)>);

impl Doubts {
    pub(super) fn add(&mut self, table: &str, kind: FindingKind, loss: Loss, key: String) {
        self.0.entry((table.to_owned(), kind, loss)).or_insert((0, key)).0 += 1;
    }

    pub(super) fn gaps(self) -> impl Iterator<Item = Gap> {
        self.0.into_iter().map(|((table, kind, loss), (keys, first))| {
            let what = match kind {
                FindingKind::UndoneDeletes => "come back after a delete",
                FindingKind::RepeatedWrites => "had a write applied twice",
                _ => "lost a write",
            };
            let why = why(kind, loss);
            let or =
                if matches!(loss, Loss::LateWrite | Loss::UnknownCount) { ", or" } else { ";" };
            let plural = if keys == 1 { "" } else { "s" };
            let text = format!(
                "{keys} key{plural} of table {table} may have {what}, such as `{first}`: \
                 {why}{or} {ADVICE}"
            );
            Gap { hides: vec![kind], text }
        })
    }
}

/// The reason for a doubt.
fn why(kind: FindingKind, loss: Loss) -> &'static str {
    match loss {
        Loss::UnknownClient => {
            "a new process overwrote it in another datacenter during a fault, and may be \
             the same client after a failover"
        }
        Loss::UnseenClient => {
            "the run did not see the write's request, and its own client may have \
             overwritten it after a failover"
        }
        Loss::UnknownFailover => {
            "its own process overwrote it in another datacenter during a fault, but had \
             not run into that fault, and so may have a client for each datacenter"
        }
        Loss::UnknownBasis => {
            "its own process overwrote it in another datacenter, where it had read the key \
             earlier, and may have built on that old value"
        }
        Loss::UnknownRead if kind == FindingKind::UndoneDeletes => {
            "another datacenter wrote it later, and may have built on the deleted value"
        }
        Loss::UnknownRead => {
            "two datacenters may have written the same value, which loses an update if \
             both clients computed it from a read, and the run cannot tell whether they did"
        }
        Loss::UnknownCount => {
            "two datacenters found it missing and wrote the same value, which is harmless in \
             a cache but loses an increment if the value holds a count; create such keys in \
             --setup"
        }
        Loss::LateWrite => {
            "a write that got no reply in time may have arrived after a later one and \
             undone it; a write id prevents that only if the retry stays in the \
             datacenter, so a client that fails over, with an SDK too, should write the \
             key with a condition on its version"
        }
        Loss::UnknownChange => {
            "two datacenters changed it, and the run does not know exactly what a pop, a \
             trim, a delete without a reply or a similar request added or removed"
        }
        Loss::UnknownType => {
            "two datacenters gave it values of different types, of which one may hide the \
             other"
        }
        Loss::UnknownTruncation => {
            "another datacenter wrote it too, and the table may have been truncated in \
             between"
        }
        Loss::UnknownDelete => {
            "another datacenter deleted it among other keys or items, and the reply does \
             not show what that delete removed"
        }
        Loss::UnknownRetry => {
            "a write that is not idempotent got no reply in time, and an equal one \
             followed, which may be its retry or come from another client"
        }
        Loss::UnknownRepeat => {
            "a script, a transaction with `WATCH`, a blocking pop or an `LREM` was sent \
             again after an unknown outcome, and the run cannot tell whether both took effect"
        }
        Loss::UnknownWrites => {
            "the requests that the run saw say so, but it missed others that may have \
             changed the key"
        }
        _ => "another datacenter wrote it too, and may not have had the first write yet",
    }
}
