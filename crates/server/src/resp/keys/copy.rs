//! A key under another name or in another database: `COPY`, `MOVE`, `RENAME`.
//!
//! It is read, written, and then deleted where it was: no one step, because the two names belong to
//! different replicas. Whoever reads meanwhile sees both.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    Condition, Delete, Expiry, KeyElement, KeyPart, Outcome, Put, PutItem, Request, Step,
};
use meridian_types::TableName;

use super::Place;
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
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
        let there = by.read_key(place.read(from.clone(), KeyPart::Kind)).await?;
        let Some(kind) = there.kind else {
            return match what {
                Copying::Copy | Copying::Move => Ok(Reply::Integer(0)),
                Copying::Rename => Err(CommandError::Refused("no such key".to_owned())),
            };
        };
        let is_other = from != to || place.table != *into;
        let is_done = is_other && self.write(by, kind).await?;
        if is_done && *what != Copying::Copy {
            by.delete_key(place, from.clone()).await?;
        }
        Ok(match (what, only_new) {
            (Copying::Rename, false) => Reply::OK,
            _ => Reply::Integer(is_done.into()),
        })
    }

    /// Writes what there is under the new name; whether that was allowed.
    async fn write(&self, by: &Asking<'_>, kind: Kind) -> Result<bool, CommandError> {
        let Self { place, from, into, to, only_new, .. } = self;
        let condition = only_new.then_some(Condition::Absent);
        if kind == Kind::Value {
            // Also on tables that know nothing else.
            let value = place.read(from.clone(), KeyPart::Members(kind, Vec::new()));
            let mut found = by.read_key(value).await?;
            let Some(Element::Value(value)) = found.elements.pop().map(|it| it.element) else {
                return Ok(false);
            };
            let expiry = found.expires.map_or(Expiry::Never, Expiry::At);
            let (key, value) = (to.clone(), Some(value));
            let item = PutItem { key, value, expiry, context: None, write_id: None };
            let (table, consistency) = (into.clone(), place.level);
            let put = Put { table, item, condition, consistency, with_context: false };
            return match by.call(Request::Put(put)).await? {
                Outcome::Put(done) => Ok(done.applied),
                _ => Err(CommandError::OtherOutcome),
            };
        }
        let (elements, expires) = by.whole_until(place, from.clone(), &[kind]).await?;
        let steps = elements.into_iter().map(|element| step(kind, element));
        let mut steps = steps.collect::<Result<Vec<_>, _>>()?;
        if expires.is_some() {
            // After the first one, which makes the key.
            steps.insert(steps.len().min(1), Step::new(Operation::Expire(expires)));
        }
        let into = Place { table: into.clone(), ..place.clone() };
        by.replace_if(&into, to.clone(), steps, condition).await
    }
}

/// What makes an element that is like another one.
fn step(kind: Kind, element: KeyElement) -> Result<Step, CommandError> {
    Ok(Step::new(match (kind, element.element) {
        (Kind::Map, Element::Value(value)) => {
            return Ok(Step::of_field(element.field.unwrap_or_default(), Operation::Set(value)));
        }
        (Kind::Set, Element::Member(member)) => Operation::Insert(member),
        (Kind::GSet, Element::Member(member)) => Operation::InsertForGood(member),
        (_, Element::Scored(member, score)) => Operation::Score(member, score),
        (_, Element::Registers(row, registers)) => Operation::Absorb(row, registers),
        (_, Element::On) => Operation::Switch(true),
        _ => {
            let why = "the key's data type has no Redis equivalent and cannot be copied";
            return Err(CommandError::Refused(why.to_owned()));
        }
    }))
}

impl Asking<'_> {
    async fn delete_key(&self, place: &Place, key: Bytes) -> Result<(), CommandError> {
        let delete = Delete {
            table: place.table.clone(),
            key,
            context: None,
            write_id: None,
            consistency: place.level,
            report_existed: false,
        };
        self.call(Request::Delete(delete)).await?;
        Ok(())
    }
}
