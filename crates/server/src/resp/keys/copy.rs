//! `COPY`, `MOVE`, `RENAME` and `SMOVE`.
//!
//! Within one slot these run inside a transaction. Across slots the source is read under a guard,
//! and both keys are written through the batchlog only if the source is unchanged.

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{
    KeyOutcome, KeyPart, Mistyped, Program, Request, RequestError, Step, Transaction,
};
use meridian_types::TableName;

use super::Place;
use super::contents::restoring;
use crate::resp::asking::{Asking, Support};
use crate::resp::error::CommandError;
use crate::resp::guard::Guard;
use crate::resp::reply::Reply;

/// Which of the commands it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Copying {
    /// `COPY`: the old key stays.
    Copy,
    /// `MOVE`: it does not, and none is no error.
    Move,
    /// `RENAME`: it does not.
    Rename,
}

/// See the module.
#[derive(Debug)]
pub(in crate::resp) struct Copied {
    pub(in crate::resp) place: Place,
    pub(in crate::resp) from: Bytes,
    /// The table that the key goes to.
    pub(in crate::resp) into: TableName,
    pub(in crate::resp) to: Bytes,
    pub(in crate::resp) what: Copying,
    /// Whether nothing is done where there is something under the new name.
    pub(in crate::resp) only_new: bool,
}

impl Copied {
    pub(super) async fn run(self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        let Self { place, from, into, to, what, only_new } = &self;
        let (by, target) = (&by.pinned(), Place::of(into, place.level));
        let mut attempts = 0;
        let is_done = loop {
            let guard = match what {
                Copying::Copy => Guard::None,
                Copying::Move | Copying::Rename => by.guard(place, from).await?,
            };
            let source = by.contents(place, from).await?;
            if source.kind.is_none() && *what == Copying::Rename {
                return Err(CommandError::Refused("no such key".to_owned()));
            }
            if source.kind.is_none() || from == to && place.table == *into {
                break false;
            }
            if *what == Copying::Copy {
                break by.restore(&target, to, source, *only_new).await?;
            }
            match self.move_to(by, &target, source, guard).await? {
                Some(is_done) => break is_done,
                None => by.back_off(&mut attempts).await?,
            }
        };
        Ok(match (what, only_new) {
            (Copying::Rename, false) => Reply::OK,
            _ => Reply::Integer(is_done.into()),
        })
    }

    /// Returns whether the key was moved, or `None` if a concurrent write interfered.
    async fn move_to(
        &self,
        by: &Asking<'_>,
        target: &Place,
        source: KeyOutcome,
        guard: Guard,
    ) -> Result<Option<bool>, CommandError> {
        let Self { place, from, to, only_new, .. } = self;
        if [place, target].iter().all(|place| by.support(place) == Support::Programs) {
            let mut write = restoring(target, to, source.clone(), false);
            if *only_new {
                write.watched = by.guard(target, to).await?.watching(to);
                if by.read_key(target.read(to.clone(), KeyPart::Kind)).await?.kind.is_some() {
                    return Ok(Some(false));
                }
            }
            let delete = guarded(place, from, &guard, place.delete(from.clone()));
            match by.transact_all(vec![delete, write]).await {
                Ok(parts) => {
                    return Ok(parts.iter().all(|it| it.results.is_some()).then_some(true));
                }
                // The key is too large for the batchlog, or the tables are in two keyspaces.
                Err(RequestError::InvalidArgument { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Box::pin(self.copy_then_delete(by, target, source, guard)).await
    }

    /// Copies first, so that a failure in between loses nothing. If the source has changed
    /// meanwhile, the destination gets its previous contents back.
    async fn copy_then_delete(
        &self,
        by: &Asking<'_>,
        target: &Place,
        source: KeyOutcome,
        guard: Guard,
    ) -> Result<Option<bool>, CommandError> {
        let Self { place, from, to, only_new, .. } = self;
        let may_undo = guard != Guard::None;
        let (previous, copied) = match may_undo {
            true => (by.contents(target, to).await?, source.clone()),
            false => Default::default(),
        };
        if !by.restore(target, to, source, *only_new).await? {
            return Ok(Some(false));
        }
        let delete = vec![place.delete(from.clone())];
        if by.write_if_unchanged(place, (from, guard), delete).await?.is_some() {
            return Ok(Some(true));
        }
        let guard = by.guard(target, to).await?;
        if is_same(&by.contents(target, to).await?, &copied) {
            by.restore_if_unchanged(target, (to, guard), previous).await?;
        }
        Ok(None)
    }
}

/// Whether two keys hold the same elements, whenever those were written.
fn is_same(one: &KeyOutcome, other: &KeyOutcome) -> bool {
    let [one, other] =
        [one, other].map(|key| key.elements.iter().map(|it| (&it.field, &it.element)));
    one.eq(other)
}

/// A transaction of one write that depends on a guard.
fn guarded(place: &Place, key: &Bytes, guard: &Guard, write: Request) -> Transaction {
    let mut transaction = place.transaction(vec![key.clone()], Program::Requests(vec![write]));
    transaction.watched = guard.watching(key);
    transaction
}

/// `SMOVE`.
pub(super) async fn move_member(
    by: &Asking<'_>,
    place: &Place,
    [from, to]: [Bytes; 2],
    member: Bytes,
) -> Result<Reply, CommandError> {
    let change = |key: &Bytes, operation| {
        Request::Change(place.change(key.clone(), vec![Step::new(operation)]))
    };
    let (by, mut attempts) = (&by.pinned(), 0);
    loop {
        let guard = by.guard(place, &from).await?;
        let part = KeyPart::Members(Kind::Set, vec![member.clone()]);
        let source = by.read_key(place.read(from.clone(), part)).await?;
        if source.kind.is_none() {
            return Ok(Reply::Integer(0));
        }
        let target = by.read_key(place.read(to.clone(), KeyPart::Kind)).await?;
        if target.kind.is_some_and(|kind| kind != Kind::Set) {
            return Err(RequestError::from(Mistyped::OtherKind).into());
        }
        if source.elements.is_empty() || from == to {
            return Ok(Reply::count(source.elements.len()));
        }
        let remove = change(&from, Operation::Remove(member.clone()));
        let insert = change(&to, Operation::Insert(member.clone()));
        if move_once(by, place, (&from, guard, remove), (&to, insert)).await? {
            return Ok(Reply::Integer(1));
        }
        by.back_off(&mut attempts).await?;
    }
}

/// Removes a member and inserts it elsewhere; `false` if the source has changed.
async fn move_once(
    by: &Asking<'_>,
    place: &Place,
    (from, guard, remove): (&Bytes, Guard, Request),
    (to, insert): (&Bytes, Request),
) -> Result<bool, CommandError> {
    if guard != Guard::None {
        let source = guarded(place, from, &guard, remove.clone());
        let target = guarded(place, to, &Guard::None, insert.clone());
        match by.transact_all(vec![source, target]).await {
            Ok(parts) => return Ok(parts.iter().all(|part| part.results.is_some())),
            // The batchlog takes no transactions until every node is upgraded.
            Err(RequestError::InvalidArgument { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let is_removed = by.write_if_unchanged(place, (from, guard), vec![remove]).await?.is_some();
    if is_removed {
        by.call(insert).await?;
    }
    Ok(is_removed)
}
