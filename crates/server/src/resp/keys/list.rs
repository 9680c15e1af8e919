//! Runs list commands, and turns their outcomes into replies.

use bytes::Bytes;
use meridian_crdt::typed::list::Side;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    KeyOutcome, ListCommand, ListOperation, ListOutcome, Request, RequestError, Step,
};

use super::Place;
use super::answer::type_name;
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// How the outcome of a list command becomes a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Listed {
    /// `OK`.
    Done,
    /// The length.
    Length,
    /// The number of removed elements.
    Removed,
    /// One value, or null.
    Value,
    /// All values.
    Values,
    /// All values, or null if the list was missing.
    Popped,
    /// One index, or null.
    Index,
    /// All indexes.
    Indexes,
    /// `LSET`: `OK`, or why there is no such element.
    Replaced,
    /// `LINSERT`: the length, or -1 if an existing list lacks the pivot.
    Inserted,
}

fn integer(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

pub(super) fn array(values: Vec<Bytes>) -> Reply {
    Reply::Array(values.into_iter().map(Reply::Bulk).collect())
}

impl Listed {
    pub(super) fn reply(self, outcome: ListOutcome) -> Result<Reply, CommandError> {
        let ListOutcome { length, changed, mut values, indexes, .. } = outcome;
        let refused = |why: &str| Err(CommandError::Refused(why.to_owned()));
        Ok(match self {
            Self::Replaced if length == 0 => return refused("no such key"),
            Self::Replaced if changed == 0 => return refused("index out of range"),
            Self::Done | Self::Replaced => Reply::OK,
            Self::Inserted if length > 0 && changed == 0 => Reply::Integer(-1),
            Self::Length | Self::Inserted => integer(length),
            Self::Removed => integer(changed),
            Self::Value => values.pop().map_or(Reply::Null, Reply::Bulk),
            Self::Popped if length + changed == 0 => Reply::NullArray,
            Self::Values | Self::Popped => array(values),
            Self::Index => indexes.first().copied().map_or(Reply::Null, integer),
            Self::Indexes => Reply::Array(indexes.into_iter().map(integer).collect()),
        })
    }
}

/// `LMPOP`: pops from the first list that has elements.
pub(super) async fn pop_first(
    by: &Asking<'_>,
    place: &Place,
    keys: Vec<Bytes>,
    (side, count): (Side, u64),
) -> Result<Reply, CommandError> {
    for key in keys {
        let pop = ListCommand::new(key.clone(), ListOperation::Pop { side, count });
        let values = by.list(place, pop).await?.values;
        if !values.is_empty() {
            return Ok(Reply::Array(vec![Reply::Bulk(key), array(values)]));
        }
    }
    Ok(Reply::NullArray)
}

impl Asking<'_> {
    /// The reply of `TYPE` for a key of this kind. Lists share their kind with registers.
    pub(super) async fn type_of(
        &self,
        place: &Place,
        key: &Bytes,
        kind: Option<Kind>,
    ) -> Result<&'static str, CommandError> {
        if kind != Some(Kind::LIST) || place.field.is_some() {
            return Ok(kind.map_or("none", type_name));
        }
        match self.list(place, ListCommand::new(key.clone(), ListOperation::Length)).await {
            Ok(list) => Ok(if list.length > 0 { "list" } else { "none" }),
            Err(error) if matches!(error, RequestError::Mistyped(_)) || error.is_not_upgraded() => {
                Ok(type_name(Kind::MvRegister))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces a key with a copy of a list.
    pub(super) async fn write_list(
        &self,
        place: &Place,
        key: &Bytes,
        contents: KeyOutcome,
    ) -> Result<(), CommandError> {
        // Anywhere else the destination would be deleted in a step of its own.
        if !matches!(self, Self::Slot(_)) {
            return Err(CommandError::Refused("a list needs a typed table".to_owned()));
        }
        self.call(place.delete(key.clone())).await?;
        let values = contents.elements.into_iter().filter_map(|it| match it.element {
            Element::Value(value) => Some(value),
            _ => None,
        });
        for values in values.collect::<Vec<_>>().chunks(self.limits().data.batch_keys) {
            let (side, values) = (Side::Right, values.to_vec());
            let push = ListOperation::Push { side, values, only_existing: false };
            self.list(place, ListCommand::new(key.clone(), push)).await?;
        }
        if contents.expires.is_some() {
            let expire = vec![Step::new(Operation::Expire(contents.expires))];
            self.call(Request::Change(place.change(key.clone(), expire))).await?;
        }
        Ok(())
    }
}
