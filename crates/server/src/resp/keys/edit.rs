//! Commands that compute a new value from the old one. They always run inside a transaction.

use bytes::{Bytes, BytesMut};
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{Change, KeyPart, Mistyped, RequestError, Shows, Step};

use super::Place;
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
    let step = Step { field, ..Step::new(Operation::AddFloat(amount)) };
    match by.change(Change { shows: Shows::After, ..place.change(key, vec![step]) }).await {
        Ok(mut done) => {
            let sum = text(done.steps.pop().and_then(|step| step.element))?;
            sum.map(Reply::Bulk).ok_or(CommandError::OtherOutcome)
        }
        Err(CommandError::Request(RequestError::Mistyped(Mistyped::NotANumber))) => {
            Err(CommandError::NotAFloat)
        }
        Err(CommandError::Request(RequestError::Mistyped(Mistyped::Overflow))) => {
            Err(CommandError::Refused("increment would produce NaN or Infinity".to_owned()))
        }
        Err(error) => Err(error),
    }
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
