//! Commands that compute a new value from the old one. They run inside a transaction, unless the
//! key has no upgraded replica.

use bytes::{Bytes, BytesMut};
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{Change, KeyPart, Mistyped, Only, RequestError, Shows, Step};

use super::{Place, score_text};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// What is made of a value.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::resp) enum Edit {
    /// Something comes behind it.
    Append(Bytes),
    /// A part of it is replaced, from this place on; it grows with zeros where it is too short.
    Overwrite(usize, Bytes),
    /// A number that is no whole one is added.
    Add(f64),
}

impl Edit {
    pub(super) async fn run(
        self,
        by: &Asking<'_>,
        place: &Place,
        key: Bytes,
        field: Option<Bytes>,
    ) -> Result<Reply, CommandError> {
        let read = place.read(key.clone(), KeyPart::Members(Kind::Value, Vec::new()));
        let old = async || {
            let found = by.read_key(read).await?.elements.pop();
            Ok::<_, CommandError>(text(found.map(|it| it.element))?.unwrap_or_default())
        };
        let new = match self {
            Self::Add(amount) => return add(by, place, key, field, amount).await,
            Self::Append(more) => [old().await?, more].concat().into(),
            Self::Overwrite(_, part) if part.is_empty() => {
                return Ok(Reply::count(old().await?.len()));
            }
            Self::Overwrite(from, part) => overwritten(&old().await?, from, &part),
        };
        let length = Reply::count(new.len());
        by.change(place.change(key, vec![Step::new(Operation::Set(new))])).await?;
        Ok(length)
    }
}

fn overwritten(old: &[u8], from: usize, part: &[u8]) -> Bytes {
    let (mut new, end) = (BytesMut::from(old), from.saturating_add(part.len()));
    new.resize(end.max(old.len()), 0);
    new[from..end].copy_from_slice(part);
    new.freeze()
}

async fn add(
    by: &Asking<'_>,
    place: &Place,
    key: Bytes,
    field: Option<Bytes>,
    amount: f64,
) -> Result<Reply, CommandError> {
    let step = Step { field: field.clone(), ..Step::new(Operation::AddFloat(amount)) };
    match by.change(Change { shows: Shows::After, ..place.change(key.clone(), vec![step]) }).await {
        Ok(mut done) => {
            let sum = text(done.steps.pop().and_then(|step| step.element))?;
            sum.map(Reply::Bulk).ok_or(CommandError::OtherOutcome)
        }
        Err(CommandError::Request(RequestError::Mistyped(Mistyped::NotANumber))) => {
            Err(CommandError::NotAFloat)
        }
        Err(CommandError::Request(RequestError::Mistyped(Mistyped::Overflow))) => Err(not_finite()),
        Err(CommandError::Request(error)) if error.is_not_upgraded() => {
            Box::pin(add_by_rewriting(by, place, key, field, amount)).await
        }
        Err(error) => Err(error),
    }
}

/// Adds with a conditional write, because a replica of the first release has no float increments.
async fn add_by_rewriting(
    by: &Asking<'_>,
    place: &Place,
    key: Bytes,
    field: Option<Bytes>,
    amount: f64,
) -> Result<Reply, CommandError> {
    let kind = if field.is_some() { Kind::Map } else { Kind::Value };
    let read = place.read(key.clone(), KeyPart::Members(kind, field.iter().cloned().collect()));
    let mut old = text(by.read_key(read).await?.elements.pop().map(|it| it.element))?;
    let mut attempts = 0;
    loop {
        let sum = old.as_deref().map_or(Some(0.0), float).ok_or(CommandError::NotAFloat)? + amount;
        if !sum.is_finite() {
            return Err(not_finite());
        }
        let (new, only) = (Bytes::from(score_text(sum)), old.map_or(Only::Absent, Only::Value));
        let step = Step { field: field.clone(), only, ..Step::new(Operation::Set(new.clone())) };
        let change = Change { shows: Shows::Before, ..place.change(key.clone(), vec![step]) };
        let step = by.change(change).await?.steps.pop().unwrap_or_default();
        if step.applied {
            return Ok(Reply::Bulk(new));
        }
        old = text(step.element)?;
        by.back_off(&mut attempts).await?;
    }
}

fn not_finite() -> CommandError {
    CommandError::Refused("increment would produce NaN or Infinity".to_owned())
}

/// Refuses what a field may hold besides.
fn text(element: Option<Element>) -> Result<Option<Bytes>, CommandError> {
    match element {
        Some(Element::Value(text)) => Ok(Some(text)),
        None => Ok(None),
        Some(_) => Err(RequestError::from(Mistyped::OtherKind).into()),
    }
}

/// A number as Redis reads one.
pub(in crate::resp) fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let overflows = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    // Adding zero turns -0 into 0, which Redis treats as equal.
    (!number.is_nan() && !overflows).then_some(number + 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_grows_with_zeros() {
        assert_eq!(overwritten(b"10.5", 6, b"x"), "10.5\0\0x");
        assert_eq!(overwritten(b"10.5", 1, b"x"), "1x.5");
    }

    #[test]
    fn floats_are_parsed_as_in_redis() {
        assert_eq!(float(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!([float(b"1e999"), float(b"nan"), float(b"")], [None; 3]);
        assert!(float(b"-0").is_some_and(f64::is_sign_positive));
    }
}
