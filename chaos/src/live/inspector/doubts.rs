//! The keys of a table that may or may not have lost a write.

use std::collections::BTreeMap;

use crate::application::{ADVICE, Loss};

/// The number of keys and the first of them, by the reason for the doubt.
#[derive(Default)]
pub(super) struct Doubts(BTreeMap<Loss, (u64, String)>);

impl Doubts {
    pub(super) fn add(&mut self, loss: Loss, key: String) {
        self.0.entry(loss).or_insert((0, key)).0 += 1;
    }

    pub(super) fn texts(self, table: &str) -> impl Iterator<Item = String> {
        self.0.into_iter().map(move |(loss, (keys, first))| {
            let why = match loss {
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
                Loss::UnknownRead => {
                    "two datacenters may have written the same value, which loses an update if \
                     both clients computed it from a read, and the run cannot tell whether they did"
                }
                Loss::LateWrite => {
                    "a write that got no reply in time may have arrived after a later one and \
                     undone it; retry in the same datacenter with a write id, as the SDKs do, \
                     before you write the key again"
                }
                Loss::UnknownTruncation => {
                    "another datacenter wrote it too, and the table may have been truncated in \
                     between"
                }
                _ => "another datacenter wrote it too, and may not have had the first write yet",
            };
            let or = if loss == Loss::LateWrite { ", or" } else { ";" };
            let plural = if keys == 1 { "" } else { "s" };
            format!(
                "{keys} key{plural} of table {table} may have lost a write, such as `{first}`: \
                 {why}{or} {ADVICE}"
            )
        })
    }
}
