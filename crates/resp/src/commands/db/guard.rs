//! Optimistic writes, for commands that cannot run as one transaction: those on several slots, on
//! tables that are not typed, and at serial levels. Such a command takes a guard, reads, and writes
//! only if the key is unchanged.

use bytes::Bytes;
use meridian_service::{
    Delete, Expiry, Get, KeyVersion, Outcome, Program, Put, PutItem, PutOutcome, Request,
    RequestError, Results, Transaction,
};
use meridian_types::ConflictPolicy;

use super::request::put_item;
use super::{Db, Support};
use crate::codec::error::{CommandError, Result};

/// The state of a key that a later write depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// The write is unconditional.
    None,
    /// The key's version.
    Version(KeyVersion),
    /// What a serial read returned.
    Context { context: Option<Bytes>, had_value: bool },
}

impl Guard {
    /// The guard as the watched keys of a transaction.
    pub(crate) fn watching(&self, key: &Bytes) -> Vec<(Bytes, KeyVersion)> {
        match self {
            Self::Version(version) => vec![(key.clone(), *version)],
            Self::None | Self::Context { .. } => Vec::new(),
        }
    }

    /// Makes a transaction on one key depend on the guard.
    pub(crate) fn protect(&self, key: &Bytes, mut transaction: Transaction) -> Transaction {
        transaction.watched = self.watching(key);
        if let (Self::Context { context: seen, .. }, Program::Requests(requests)) =
            (self, &mut transaction.program)
            && let [
                Request::Put(Put { item: PutItem { context, .. }, .. })
                | Request::Delete(Delete { context, .. }),
            ] = &mut requests[..]
        {
            context.clone_from(seen);
        }
        transaction
    }
}

impl Db<'_> {
    /// Takes a guard. Read the key afterwards, through [`Self::pinned`].
    pub(crate) async fn guard(self, key: &Bytes) -> Result<Guard> {
        match self.support() {
            Support::Requests => Ok(Guard::None),
            Support::Serial => {
                let get = Get { with_context: true, ..self.target().get(key.clone()) };
                let got = self.send(get).await?;
                Ok(Guard::Context { context: got.context, had_value: !got.values.is_empty() })
            }
            Support::Programs | Support::Versions => {
                let mut probe = self.guarded(key, &Guard::None, Vec::new());
                probe.with_versions = true;
                let version = self.transact(probe).await?.versions.pop();
                version.map(Guard::Version).ok_or(CommandError::UnexpectedOutcome)
            }
        }
    }

    /// Takes a guard on a destination that is also a source, and returns where to read the sources.
    pub(crate) async fn guard_if_read(
        self,
        key: &Bytes,
        sources: &[Bytes],
    ) -> Result<(Self, Guard)> {
        if !sources.contains(key) {
            return Ok((self, Guard::None));
        }
        Ok((self.pinned(), self.guard(key).await?))
    }

    /// A transaction on one key that runs only if the key still has the guard's version.
    pub(crate) fn guarded(self, key: &Bytes, guard: &Guard, writes: Vec<Request>) -> Transaction {
        guard.protect(key, self.target().requests(vec![key.clone()], writes))
    }

    /// On a siblings table, gives a write the context of the key's values, so that it replaces them.
    pub(crate) async fn cover_siblings(self, item: &mut PutItem) -> Result<()> {
        if self.support() == Support::Versions
            && self.caller()?.front.policy_of(self.table) == Some(ConflictPolicy::Siblings)
        {
            let get = Get { with_context: true, ..self.target().get(item.key.clone()) };
            item.context = self.pinned().send(get).await?.context;
        }
        Ok(())
    }

    /// Runs writes of one key, atomically where the table allows it, and returns the last outcome.
    /// `None` means that the key has changed since the guard was taken and nothing was written.
    pub(crate) async fn write_if_unchanged(
        self,
        key: &Bytes,
        guard: &Guard,
        writes: Vec<Request>,
    ) -> Result<Option<Outcome>> {
        match self.write_guarded(key, guard, writes).await {
            // The table has been truncated or recreated since the context was read.
            Err(CommandError::Request(RequestError::Context(_))) if *guard != Guard::None => {
                Ok(None)
            }
            result => result,
        }
    }

    async fn write_guarded(
        self,
        key: &Bytes,
        guard: &Guard,
        mut writes: Vec<Request>,
    ) -> Result<Option<Outcome>> {
        if let [Request::Put(put)] = &mut writes[..] {
            Box::pin(self.cover_siblings(&mut put.item)).await?;
        }
        if matches!(guard, Guard::Version(_))
            || writes.len() > 1 && self.support() == Support::Programs
        {
            return match self.transact(self.guarded(key, guard, writes)).await?.results {
                None => Ok(None),
                Some(Results::Outcomes(mut outcomes)) if !outcomes.is_empty() => Ok(outcomes.pop()),
                Some(_) => Err(CommandError::UnexpectedOutcome),
            };
        }
        let mut last = None;
        for write in writes {
            last = self.write_one(guard, write).await?;
        }
        Ok(last)
    }

    async fn write_one(self, guard: &Guard, write: Request) -> Result<Option<Outcome>> {
        let Guard::Context { context, had_value } = guard else {
            return Ok(Some(self.call(write).await?));
        };
        let item = match write {
            // The caller has checked the put's condition against its read.
            Request::Put(put) => put.item,
            Request::Delete(delete) => put_item(delete.key, None, Expiry::Never),
            other => return Ok(Some(self.call(other).await?)),
        };
        let put = self.target().put(PutItem { context: context.clone(), ..item }, None);
        let done = PutOutcome { existed: Some(*had_value), ..self.send(put).await? };
        Ok(done.applied.then_some(Outcome::Put(done)))
    }
}
