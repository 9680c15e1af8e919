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
                _ => {
                    "another datacenter wrote it too, and may not have had the first write yet, \
                     or the table may have been truncated in between"
                }
            };
            let plural = if keys == 1 { "" } else { "s" };
            format!(
                "{keys} key{plural} of table {table} may have lost a write, such as `{first}`: \
                 {why}; {ADVICE}"
            )
        })
    }
}
