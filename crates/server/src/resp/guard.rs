//! Optimistic writes, for commands that cannot run as one transaction: those on several slots, on
//! tables that are not typed, and at serial levels. Such a command takes a guard, reads, and writes
//! only if the key is unchanged.

use bytes::Bytes;
use meridian_service::{
    Expiry, Get, KeyVersion, Outcome, Program, Put, PutItem, PutOutcome, Request, Results,
};

use super::asking::{Asking, Support};
use super::error::CommandError;
use super::keys::Place;

/// The state of a key that a later write depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Guard {
    /// The write is unconditional.
    None,
    /// The key's version.
    Version(KeyVersion),
    /// What a serial read returned.
    Context { context: Option<Bytes>, had_value: bool },
}

impl Guard {
    /// The guard as the watched keys of a transaction.
    pub(super) fn watching(&self, key: &Bytes) -> Vec<(Bytes, KeyVersion)> {
        match self {
            Self::Version(version) => vec![(key.clone(), *version)],
            Self::None | Self::Context { .. } => Vec::new(),
        }
    }
}

impl Asking<'_> {
    /// Takes a guard. Read the key afterwards, through [`Self::pinned`].
    pub(super) async fn guard(&self, place: &Place, key: &Bytes) -> Result<Guard, CommandError> {
        match self.support(place) {
            Support::Requests => Ok(Guard::None),
            Support::Serial => {
                let (table, key, consistency) = (place.table.clone(), key.clone(), place.level);
                let get = Get { table, key, consistency, with_context: true };
                let Outcome::Got(got) = self.call(Request::Get(get)).await? else {
                    return Err(CommandError::OtherOutcome);
                };
                Ok(Guard::Context { context: got.context, had_value: !got.values.is_empty() })
            }
            Support::Programs | Support::Versions => {
                let mut probe = place.probe(key.clone());
                probe.with_versions = true;
                let version = match self.transact(probe).await {
                    // A replica of the first release issues no versions.
                    Err(error) if error.is_not_upgraded() => return Ok(Guard::None),
                    outcome => outcome?.versions.pop(),
                };
                version.map(Guard::Version).ok_or(CommandError::OtherOutcome)
            }
        }
    }

    /// Takes a guard on the destination of a `*STORE` command if that is also one of its sources.
    pub(super) async fn guard_if_read(
        &self,
        place: &Place,
        key: &Bytes,
        sources: &[Bytes],
    ) -> Result<(Self, Guard), CommandError> {
        if !sources.contains(key) {
            return Ok((*self, Guard::None));
        }
        Ok((self.pinned(), self.guard(place, key).await?))
    }

    /// Runs writes of one key, atomically where the table allows it, and returns the last outcome.
    /// `None` means that the key has changed since the guard was taken and nothing was written.
    pub(super) async fn write_if_unchanged(
        &self,
        place: &Place,
        (key, guard): (&Bytes, Guard),
        writes: Vec<Request>,
    ) -> Result<Option<Outcome>, CommandError> {
        let watched = match guard {
            Guard::Version(version) => vec![(key.clone(), version)],
            Guard::None if writes.len() > 1 && self.support(place) == Support::Programs => {
                Vec::new()
            }
            guard => {
                let mut last = None;
                for write in writes {
                    last = self.write_one(&guard, write).await?;
                }
                return Ok(last);
            }
        };
        let mut transaction = place.transaction(vec![key.clone()], Program::Requests(writes));
        transaction.watched = watched;
        match self.transact(transaction).await?.results {
            None => Ok(None),
            Some(Results::Outcomes(mut outcomes)) => {
                outcomes.pop().map(Some).ok_or(CommandError::OtherOutcome)
            }
            Some(_) => Err(CommandError::OtherOutcome),
        }
    }

    async fn write_one(
        &self,
        guard: &Guard,
        write: Request,
    ) -> Result<Option<Outcome>, CommandError> {
        let Guard::Context { context, had_value } = guard else {
            return Ok(Some(self.call(write).await?));
        };
        let context = context.clone();
        let put = match write {
            // The caller has checked the condition against its read.
            Request::Put(put) => {
                Put { item: PutItem { context, ..put.item }, condition: None, ..put }
            }
            Request::Delete(delete) => {
                let (key, expiry) = (delete.key, Expiry::Never);
                let item = PutItem { key, value: None, expiry, context, write_id: None };
                let (table, consistency) = (delete.table, delete.consistency);
                Put { table, item, condition: None, consistency, with_context: false }
            }
            other => return Ok(Some(self.call(other).await?)),
        };
        match self.call(Request::Put(put)).await? {
            Outcome::Put(done) if done.applied => {
                Ok(Some(Outcome::Put(PutOutcome { existed: Some(*had_value), ..done })))
            }
            Outcome::Put(_) => Ok(None),
            _ => Err(CommandError::OtherOutcome),
        }
    }
}
