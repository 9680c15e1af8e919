//! Read-modify-write, and tables with a user's merge function.
//!
//! An update adds one bit to a key. A read-modify-write key stores its bits as a number. A key with a
//! merge function stores sample values, and has the bit of every update whose sample it subsumes.

use bytes::Bytes;
use meridian_service::{Effect, Expiry, Get, GetOutcome, Outcome, Put, PutItem, Request};
use meridian_types::ConsistencyLevel;

use super::request::{Connection, FOREIGN, Target, foreign, number, text};
use crate::history::{Command, Failure, Op, Reply};
use crate::scenario::{Merge, OpKind};

const WRONG_REPLY: Failure = Failure { effect: Effect::Unknown, code: "malformed reply" };
const NOT_MERGED: Failure = Failure { effect: Effect::NotApplied, code: "not_merged" };

impl Target {
    /// Whether the object takes only [`Op::Update`] and reads.
    pub(super) fn is_updated(&self) -> bool {
        use OpKind as K;
        matches!(self.kind, K::ReadModifyWrite | K::LwwReadModifyWrite | K::MergeCommands)
    }

    pub(super) async fn run_update(
        &self,
        connection: &impl Connection,
        command: &Command,
    ) -> Result<Reply, Failure> {
        let key = self.key(command);
        let Op::Update(bit) = command.op else {
            return Ok(self.shown(&self.get(connection, &key).await?));
        };
        let nth = bit.trailing_zeros();
        let read = async || {
            let got = self.get(connection, &key).await;
            got.map_err(|failure| Failure { effect: Effect::NotApplied, ..failure })
        };
        let (value, context) = match self.table.merge() {
            // Every other write is blind, so that the nodes have siblings to merge.
            Some(merge) if nth % 2 == 0 => (self.sample(merge, nth).clone(), None),
            Some(merge) => {
                let got = read().await?;
                let values = got.values.iter().map(|it| &it.value).chain([self.sample(merge, nth)]);
                (join(merge, values).ok_or(NOT_MERGED)?, got.context)
            }
            None => {
                let got = read().await?;
                (text(union(&got) | bit), got.context)
            }
        };
        let (value, expiry) = (Some(value), Expiry::Never);
        let put = Put {
            table: self.table.name.clone(),
            item: PutItem { key, value, expiry, context, write_id: None },
            condition: None,
            consistency: self.consistency,
            with_context: false,
        };
        match connection.send(self.context, Request::Put(put)).await? {
            Outcome::Put(_) => Ok(Reply::Done),
            _ => Err(WRONG_REPLY),
        }
    }

    async fn get(&self, connection: &impl Connection, key: &Bytes) -> Result<GetOutcome, Failure> {
        let consistency = match self.consistency {
            ConsistencyLevel::Any => ConsistencyLevel::One,
            level => level,
        };
        let (table, key) = (self.table.name.clone(), key.clone());
        let get = Request::Get(Get { table, key, consistency, with_context: true });
        match connection.send(self.context, get).await? {
            Outcome::Got(got) => Ok(got),
            _ => Err(WRONG_REPLY),
        }
    }

    fn shown(&self, got: &GetOutcome) -> Reply {
        let bits = match (got.values.as_slice(), self.table.merge()) {
            ([], _) => return Reply::Elements(Vec::new()),
            (_, None) => union(got),
            ([merged], Some(merge)) => self.subsumed(merge, &merged.value).unwrap_or(FOREIGN),
            (_, Some(_)) => return foreign(),
        };
        Reply::Elements(vec![(0, bits)])
    }

    /// The bits of the updates whose samples `value` subsumes. `None` if it is not their merge.
    fn subsumed(&self, merge: &Merge, value: &Bytes) -> Option<i64> {
        let value = join(merge, [value])?;
        let (mut bits, mut samples) = (0, Vec::new());
        for nth in 0..self.table.calls_per_object() {
            let sample = self.sample(merge, nth);
            if join(merge, [&value, sample])? == value && join(merge, [sample, &value])? == value {
                bits |= Op::increment(nth);
                samples.push(sample);
            }
        }
        (join(merge, samples)? == value).then_some(bits)
    }

    /// The value that the object's `nth` call writes.
    fn sample<'a>(&self, merge: &'a Merge, nth: u32) -> &'a Bytes {
        static EMPTY: Bytes = Bytes::new();
        merge.sample(self.object, nth).unwrap_or(&EMPTY)
    }
}

fn union(got: &GetOutcome) -> i64 {
    got.values.iter().fold(0, |bits, sibling| bits | number(&sibling.value))
}

/// Merges values in their order. `None` if there are none or the function fails.
fn join<'a>(merge: &Merge, values: impl IntoIterator<Item = &'a Bytes>) -> Option<Bytes> {
    let mut distinct: Vec<Bytes> = Vec::new();
    for value in values {
        if !distinct.contains(value) {
            distinct.push(value.clone());
        }
    }
    distinct.first()?;
    merge.function.merge(&distinct).ok()
}
