//! The calls of one run to one slot, and what the slot's leader answered to those of the last run.

use std::collections::BTreeMap;

use meridian_service::{KeyVersion, Transaction};

use super::call::{Call, Digest};
use crate::codec::program::{Job, Writer};
use crate::commands::db::request::Target;
use crate::commands::prelude::*;

/// A dry run repeats the earlier writes to its keys. From this many on, their answers are guessed.
const GUESSED_AFTER: usize = 16;

/// The writes that scripts repeat without looking at their replies.
const GUESSED: [&str; 8] = ["HDEL", "HSET", "LPUSH", "RPUSH", "SADD", "XADD", "ZADD", "ZREM"];

/// A larger answer is not kept for the next run.
const MAX_KEPT_BYTES: usize = 4 << 10;

#[derive(Default)]
struct Log {
    calls: Vec<Call>,
    answers: Vec<Option<Bytes>>,
    digest: Digest,
    /// The positions of the writing calls, by key.
    writes: BTreeMap<Bytes, Vec<usize>>,
    /// Whether a write has several keys, and so may carry data from one to another.
    mixes_keys: bool,
    /// Whether the calls differ from the staged ones.
    has_diverged: bool,
}

/// The calls that the leader has run, and its answers.
struct Staged {
    calls: Vec<Call>,
    answers: Vec<Option<Bytes>>,
    /// The digest of the answers, and the one that the transaction names.
    actual: Bytes,
    expected: Digest,
}

pub(super) struct Part {
    table: TableName,
    /// The first key that was used. It names the hold, so it never changes.
    anchor: Bytes,
    pub(super) watched: Vec<(Bytes, KeyVersion)>,
    log: Log,
    staged: Option<Staged>,
}

impl Part {
    pub(super) fn new(table: TableName, anchor: Bytes) -> Self {
        Self { table, anchor, watched: Vec::new(), log: Log::default(), staged: None }
    }

    /// The leader's answer to the next call, if it has run the same calls so far.
    pub(super) fn known_answer(&mut self, call: &Call) -> Option<Bytes> {
        let (at, staged) = (self.log.calls.len(), self.staged.as_ref()?);
        self.log.has_diverged |= staged.calls.get(at) != Some(call);
        staged.answers.get(at).filter(|_| !self.log.has_diverged)?.clone()
    }

    /// The answer to the same command's last write, if a key has had many.
    pub(super) fn guess(&self, call: &Call, key: &Bytes) -> Option<Bytes> {
        let earlier = self.log.writes.get(key)?.rchunks_exact(GUESSED_AFTER).next()?;
        let name = call
            .get(1)
            .filter(|name| GUESSED.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())))?;
        let is_same =
            |other: &Call| other[0].first() == call[0].first() && other.get(1) == Some(name);
        self.log.answers[*earlier.iter().rfind(|at| is_same(&self.log.calls[**at]))?].clone()
    }

    /// The transaction that answers a call after the earlier writes on which it may depend. At ONE
    /// it takes no round of its own and waits for no hold.
    pub(super) fn dry_run(&self, call: &Call, keys: &[Bytes], began: Millis) -> Transaction {
        let Log { calls, writes, mixes_keys, .. } = &self.log;
        let mut earlier: Vec<usize> = match mixes_keys {
            true => writes.values().flatten().copied().collect(),
            false => keys.iter().filter_map(|key| writes.get(key)).flatten().copied().collect(),
        };
        earlier.sort_unstable();
        earlier.dedup();
        let calls = earlier.into_iter().map(|at| &calls[at]).chain([call]);
        let mut transaction = self.transaction((ConsistencyLevel::One, began), None, calls);
        // Only the leader issues versions, and only it is sure to have the state that is held.
        (transaction.read_only, transaction.with_versions) = (true, self.staged.is_some());
        transaction
    }

    /// Adds a call with the keys that it may write, and returns the bytes that this takes.
    pub(super) fn record(&mut self, call: Call, written: &[Bytes], answer: &Bytes) -> usize {
        let (log, kept) = (&mut self.log, Some(answer).filter(|it| it.len() <= MAX_KEPT_BYTES));
        let bytes = call.iter().chain(kept).map(|word| size_of::<Bytes>() + word.len()).sum();
        for key in written {
            log.writes.entry(key.clone()).or_default().push(log.calls.len());
        }
        log.mixes_keys |= written.len() > 1;
        log.digest.add(answer);
        log.answers.push(kept.map(|answer| Bytes::copy_from_slice(answer)));
        log.calls.push(call);
        bytes
    }

    /// Whether the staged part has made this run's calls and got its answers.
    pub(super) fn is_confirmed(&self) -> bool {
        self.staged
            .as_ref()
            .is_some_and(|it| it.actual == self.log.digest.to_word() && it.calls == self.log.calls)
    }

    /// A confirmed part stays as it is, so that it is not staged again.
    fn expected(&self) -> Digest {
        self.staged
            .as_ref()
            .filter(|_| self.is_confirmed())
            .map_or(self.log.digest, |it| it.expected)
    }

    pub(super) fn to_stage(&self, level: ConsistencyLevel, began: Millis) -> Transaction {
        let expected = Some(self.expected().to_word());
        let mut transaction = self.transaction((level, began), expected, self.log.calls.iter());
        transaction.watched.clone_from(&self.watched);
        transaction.read_only = self.log.writes.is_empty();
        transaction
    }

    /// Takes the output of the staged part, and returns whether it got this run's answers.
    pub(super) fn confirms(&mut self, output: Vec<Bytes>) -> bool {
        let mut output = output.into_iter();
        let actual = output.next().unwrap_or_default();
        let is_confirmed = actual == self.log.digest.to_word();
        let answers = match is_confirmed && output.len() == 0 {
            true => self.log.answers.clone(),
            false => output.map(Some).collect(),
        };
        let (calls, expected) = (self.log.calls.clone(), self.expected());
        self.staged = Some(Staged { calls, answers, actual, expected });
        is_confirmed
    }

    pub(super) fn begin_run(&mut self) {
        self.log = Log::default();
    }

    fn transaction<'c>(
        &self,
        (level, began): (ConsistencyLevel, Millis),
        expected: Option<Bytes>,
        calls: impl Iterator<Item = &'c Call>,
    ) -> Transaction {
        let mut writer = Writer::new(Job::Calls, began.0);
        writer.push(expected.as_slice());
        calls.for_each(|call| writer.push(call));
        Target { table: &self.table, level }.transaction(vec![self.anchor.clone()], writer.finish())
    }
}
