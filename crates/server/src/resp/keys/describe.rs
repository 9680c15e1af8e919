//! What tools ask of a key besides its value: `OBJECT`, `MEMORY USAGE`.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind};
use meridian_service::{KeyElement, KeyPart};

use super::Place;
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::frame::number;
use crate::resp::reply::Reply;

/// Texts up to which Redis keeps them in one piece with their object.
const EMBEDDED_BYTES: usize = 44;
/// What a stored row takes besides its key and value: its dot, stamp and place on the ring.
const ROW_BYTES: usize = 48;

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Aspect {
    /// Redis' word for how it would keep it.
    Encoding,
    /// How many keys share the value: itself.
    References,
    /// About how many bytes it takes, by so many of its elements.
    Bytes(usize),
}

fn encoding(kind: Kind, value: Option<&Bytes>) -> &'static str {
    match (kind, value) {
        (Kind::Value | Kind::GCounter, Some(text)) if number(text).is_some() => "int",
        (Kind::Value, Some(text)) if text.len() <= EMBEDDED_BYTES => "embstr",
        (Kind::Set | Kind::GSet | Kind::Map, _) => "hashtable",
        (Kind::SortedSet, _) => "skiplist",
        _ => "raw",
    }
}

impl Asking<'_> {
    pub(super) async fn describe(
        &self,
        place: &Place,
        key: Bytes,
        aspect: Aspect,
    ) -> Result<Reply, CommandError> {
        let there = self.read_key(place.read(key.clone(), KeyPart::Kind)).await?;
        let Some(kind) = there.kind else { return Ok(Reply::Null) };
        if aspect == Aspect::References {
            return Ok(Reply::Integer(1));
        }
        if aspect == Aspect::Encoding && self.type_of(place, &key, Some(kind)).await? == "list" {
            return Ok(Reply::word("quicklist"));
        }
        let part = match (kind, aspect) {
            (Kind::Value, _) => KeyPart::Members(kind, Vec::new()),
            (_, Aspect::Bytes(limit)) => KeyPart::Page { after: None, limit },
            _ => return Ok(Reply::word(encoding(kind, None))),
        };
        let elements = self.read_key(place.read(key.clone(), part)).await?.elements;
        if aspect == Aspect::Encoding {
            let value = elements.first().and_then(|it| match &it.element {
                Element::Value(text) => Some(text),
                _ => None,
            });
            return Ok(Reply::word(encoding(kind, value)));
        }
        let looked_at = elements.len().max(1);
        let bytes: usize = elements.iter().map(KeyElement::bytes).sum();
        let count = match kind {
            Kind::Value => 1,
            _ => self.read_key(place.read(key.clone(), KeyPart::Count)).await?.count,
        };
        let each = bytes / looked_at + key.len() + ROW_BYTES;
        Ok(Reply::count(each.saturating_mul(usize::try_from(count).unwrap_or(usize::MAX))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_have_redis_names() {
        let of =
            |text: &'static str| encoding(Kind::Value, Some(&Bytes::from_static(text.as_bytes())));
        assert_eq!((of("-12"), of("12a")), ("int", "embstr"));
        assert_eq!(of("123456789012345678901234567890123456789012345"), "raw");
        assert_eq!(encoding(Kind::Map, None), "hashtable");
    }
}
