//! What nodes answer, in the words of the checks.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use meridian_crdt::{Context, ContextToken, TokenScope};
use meridian_service::{GetOutcome, Outcome, PutOutcome, ReadValue, RequestError};
use meridian_types::Hlc;
use xxhash_rust::xxh3::Xxh3;

use super::typed;
use super::words::{Doing, Token};
use crate::history::{
    Answer, Failure, Key, ReadAnswer, RegisterAnswer, RegisterChange, Seen, WriteAnswer, WriteName,
};
use crate::world::Cluster;

/// An answer in the words of the checks, and the tokens that came with it.
pub(super) struct Said {
    pub(super) answer: Answer,
    pub(super) tokens: Vec<(Key, Token)>,
    /// Where the next page starts.
    pub(super) next: Option<Bytes>,
    /// Whether the same may succeed when it is tried again.
    pub(super) retryable: bool,
    /// What a register has, and what came with it for whoever replaces that.
    pub(super) revision: Option<(WriteName, Bytes)>,
}

/// Reads answers.
pub(super) struct Reader<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) tokens: Vec<(Key, Token)>,
}

impl Reader<'_> {
    pub(super) fn read(mut self, doing: &Doing, answer: Result<Outcome, RequestError>) -> Said {
        let mut next = None;
        let (mut retryable, mut revision) = (false, None);
        let answer = match (doing, answer) {
            (_, Err(error)) => {
                retryable = error.is_retryable();
                Answer::Failed(failure(&error))
            }
            (Doing::Register(_), Ok(Outcome::Got(got))) => {
                let has = got.values.first().map(|read| {
                    // What no client wrote has a name that none has.
                    WriteName::of_value(&read.value).unwrap_or(WriteName(u64::MAX))
                });
                revision = has.zip(got.context);
                Answer::Register(RegisterAnswer::Has(has))
            }
            (Doing::Register(asked), Ok(Outcome::Put(put))) => {
                let value = asked.change.and_then(RegisterChange::value).filter(|_| put.applied);
                revision = value.zip(put.context);
                Answer::Register(RegisterAnswer::Changed(put.applied))
            }
            (Doing::Write(wanted), Ok(Outcome::Put(outcome))) => {
                Answer::Written(vec![self.written(wanted.key, outcome)])
            }
            (Doing::WriteMany(wanted) | Doing::WriteAtomic(wanted), Ok(Outcome::Batch(batch))) => {
                retryable =
                    batch.results.iter().flat_map(|r| r.as_ref().err()).any(|e| e.is_retryable());
                let results = wanted.iter().zip(batch.results);
                let one = |(wanted, result): (&super::words::Wanted, _)| match result {
                    Ok(outcome) => self.written(wanted.key, outcome),
                    Err(error) => WriteAnswer::Failed(failure(&error)),
                };
                Answer::Written(results.map(one).collect())
            }
            (Doing::Write(wanted), Ok(Outcome::Changed(done))) => {
                // A retry finds what the first try did.
                let changed = done.steps.iter().any(|step| step.changed);
                // An `EXPIRE` that repeats a collection's deadline changes nothing, but is written.
                let stamp = done.stamp;
                let applied = changed || stamp != Hlc::ZERO || !typed::may_change_nothing(wanted);
                Answer::Written(vec![WriteAnswer::Done { applied, stamp, context: None }])
            }
            (Doing::Elements(key), Ok(Outcome::Key(page))) => {
                Answer::Read(typed::reads(*key, &page))
            }
            (Doing::Count(_), Ok(Outcome::Key(_))) => Answer::Read(Vec::new()),
            (Doing::Get(key), Ok(Outcome::Got(outcome))) => {
                Answer::Read(vec![self.got(*key, Ok(outcome))])
            }
            (Doing::GetMany(keys), Ok(Outcome::MultiGot(results))) => {
                let results = keys.iter().zip(results);
                Answer::Read(results.map(|(key, result)| self.got(*key, result)).collect())
            }
            (Doing::Scan { table, .. }, Ok(Outcome::Page(page))) => {
                next = page.next;
                let rows = page.rows.iter().filter_map(|row| {
                    let key = Key::parse(*table, &row.key)?;
                    Some(ReadAnswer { key, result: Ok(seen(&row.values, None)) })
                });
                Answer::Read(rows.collect())
            }
            // An answer of another kind is one that no client can use.
            (_, Ok(_)) => Answer::Read(Vec::new()),
        };
        Said { answer, tokens: self.tokens, next, retryable, revision }
    }

    fn written(&mut self, key: Key, outcome: PutOutcome) -> WriteAnswer {
        let PutOutcome { applied, context, stamp, .. } = outcome;
        WriteAnswer::Done { applied, stamp, context: self.open(key, context) }
    }

    fn got(&mut self, key: Key, result: Result<GetOutcome, RequestError>) -> ReadAnswer {
        let result = match result {
            Ok(outcome) => Ok(seen(&outcome.values, self.open(key, outcome.context))),
            Err(error) => Err(failure(&error)),
        };
        ReadAnswer { key, result }
    }

    /// What a token is; one that does not open counts as none, and is of no use to its client.
    fn open(&mut self, key: Key, sealed: Option<Bytes>) -> Option<Context> {
        let (sealed, bytes) = (sealed?, key.to_bytes());
        let scope = TokenScope { table: key.table, key: &bytes };
        let context = ContextToken::open(&self.cluster.token_key, scope, &sealed).ok()?;
        self.tokens.push((key, Token { sealed, context: context.clone() }));
        Some(context)
    }
}

fn seen(values: &[ReadValue], context: Option<Context>) -> Seen {
    let mut seen = Seen { context, ..Seen::default() };
    for ReadValue { value, stamp, .. } in values {
        match (WriteName::of_value(value), WriteName::of_list(value)) {
            (Some(name), _) => seen.values.push((name, *stamp)),
            // The stamp is that of the last one: it says nothing of the others.
            (None, Some(names)) => {
                seen.values.extend(names.into_iter().map(|name| (name, Hlc::ZERO)));
            }
            (None, None) => seen.foreign += 1,
        }
    }
    seen
}

pub(crate) fn failure(error: &RequestError) -> Failure {
    use meridian_types::ConsistencyLevel::{LocalSerial, Serial};
    let code = match error {
        RequestError::Failed { level: Serial | LocalSerial, why, .. }
            if why.starts_with("forwarded to") =>
        {
            Failure::PROPOSER_LOST
        }
        _ => error.code().name,
    };
    Failure { effect: error.effect(), code }
}

/// What tells an answer from others in the trace. Tokens are left out: what is in them was on the
/// wire.
pub(super) fn told_apart(answer: &Answer) -> u64 {
    let mut hasher = Xxh3::new();
    match answer {
        Answer::Failed(failure) => failure.code.hash(&mut hasher),
        Answer::Written(all) => all.iter().for_each(|one| match one {
            WriteAnswer::Failed(failure) => failure.code.hash(&mut hasher),
            WriteAnswer::Done { applied, stamp, .. } => (applied, stamp).hash(&mut hasher),
        }),
        Answer::Read(all) => all.iter().for_each(|one| match &one.result {
            Err(failure) => failure.code.hash(&mut hasher),
            Ok(seen) => (one.key, &seen.values, seen.foreign).hash(&mut hasher),
        }),
        Answer::Register(told) => told.hash(&mut hasher),
    }
    hasher.finish()
}
