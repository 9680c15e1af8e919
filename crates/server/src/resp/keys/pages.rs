//! `SSCAN`, `HSCAN`, `ZSCAN`: a collection in pages, of which the client keeps the place.

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Part, Subkey};
use meridian_service::{KeyElement, KeyPart, Mistyped, RequestError};

use super::answer::name_of;
use super::mark::{Mark, is_before};
use super::whole::{MAX_COLLECTION_BYTES, flat};
use super::{KeyOutcome, Place};
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::glob;
use crate::resp::reply::Reply;

/// Elements that a page has at least, if there are as many: Redis shows small collections at once, too.
const LEAST: usize = 128;

/// Behind all names that begin with the same bytes, but for those that go on with more of this. They are
/// shown already, and left out one by one.
const BEHIND: [u8; 32] = [0xff; 32];

/// A page of a collection.
#[derive(Debug)]
pub(in crate::resp) struct Page {
    pub(in crate::resp) place: Place,
    pub(in crate::resp) key: Bytes,
    pub(in crate::resp) kind: Kind,
    /// As the page before gave it; 0 at the beginning.
    pub(in crate::resp) cursor: u64,
    /// `COUNT`.
    pub(in crate::resp) count: usize,
    /// `MATCH`.
    pub(in crate::resp) pattern: Option<Bytes>,
    /// Whether values or scores are shown.
    pub(in crate::resp) with_values: bool,
}

/// Where a page begins.
#[derive(Default)]
struct Start {
    after: Option<Bytes>,
    /// Names up to this were shown.
    shown: Option<Vec<u8>>,
    /// See [`Mark::between`].
    reference: Option<Vec<u8>>,
}

impl Page {
    pub(super) async fn run(self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        let (next, elements) = match Mark::of(self.cursor) {
            None if self.cursor == 0 => self.read(by, Start::default()).await?,
            None => (0, Vec::new()),
            Some(mark) => match self.start(by, mark).await? {
                Some(start) => self.read(by, start).await?,
                None => (0, Vec::new()),
            },
        };
        let fits = |element: &KeyElement| {
            let pattern = self.pattern.as_ref();
            pattern.is_none_or(|pattern| glob::matches(pattern, &name_of(element)))
        };
        let found: Vec<_> = elements.into_iter().filter(fits).collect();
        let found = match self.with_values {
            true => flat(found),
            false => found.iter().map(|element| Reply::Bulk(name_of(element))).collect(),
        };
        Ok(Reply::Array(vec![Reply::Text(next.to_string()), Reply::Array(found)]))
    }

    /// Where a mark is now; `None` behind the last element.
    async fn start(&self, by: &Asking<'_>, mark: Mark) -> Result<Option<Start>, CommandError> {
        let from = self.behind(&[mark.first]);
        let mut page = self.page(by, Some(from.clone()), 1).await?;
        while let (true, Some(next)) = (page.elements.is_empty(), page.next.take()) {
            page = self.page(by, Some(next), 1).await?;
        }
        let Some(first) = page.elements.pop() else { return Ok(None) };
        let reference = self.order_of(&first);
        let shown = mark.place(&reference);
        let after = match &shown {
            Some(shown) => self.behind(&[shown, &BEHIND[..]].concat()),
            None => from,
        };
        Ok(Some(Start { after: Some(after), shown, reference: Some(reference) }))
    }

    /// Reads until a number can say where the next page begins.
    async fn read(
        &self,
        by: &Asking<'_>,
        start: Start,
    ) -> Result<(u64, Vec<KeyElement>), CommandError> {
        let Start { mut after, shown, mut reference } = start;
        let (wanted, most) = (self.count.max(LEAST), by.limits().data.page_rows);
        let (mut elements, mut last, mut bytes) = (Vec::new(), Vec::new(), 0);
        loop {
            let limit = wanted.saturating_sub(elements.len()).max(LEAST).saturating_add(1);
            let page = self.page(by, after, limit.min(most)).await?;
            for element in page.elements {
                let name = self.order_of(&element);
                if shown.as_ref().is_some_and(|shown| is_before(&name, shown)) {
                    continue;
                }
                if elements.len() >= wanted
                    && let Some(reference) = &reference
                    && let Some(mark) = Mark::between(reference, &last, &name)
                {
                    return Ok((mark.number(), elements));
                }
                if name.len() > 1 && reference.as_ref().is_none_or(|it| it[0] != name[0]) {
                    reference = Some(name.clone());
                }
                bytes += element.bytes();
                last = name;
                elements.push(element);
            }
            match page.next {
                None => return Ok((0, elements)),
                Some(_) if bytes > MAX_COLLECTION_BYTES => return Err(CommandError::TooLarge),
                next => after = next,
            }
        }
    }

    async fn page(
        &self,
        by: &Asking<'_>,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<KeyOutcome, CommandError> {
        let part = KeyPart::Page { after, limit };
        let page = by.read_key(self.place.read(self.key.clone(), part)).await?;
        match page.kind {
            Some(is) if is != self.kind => Err(RequestError::from(Mistyped::OtherKind).into()),
            _ => Ok(page),
        }
    }

    /// A place for a page to begin behind.
    fn behind(&self, name: &[u8]) -> Bytes {
        KeyPart::behind(Some(self.kind), &[&[self.kind as u8], name].concat())
    }

    /// What elements lie in the order of: their rows, without what says of which kind they are.
    fn order_of(&self, element: &KeyElement) -> Vec<u8> {
        let part = match element.field {
            Some(_) => Part::Row(Kind::Value, Bytes::new()),
            None => Part::Row(self.kind, name_of(element)),
        };
        let subkey = Subkey { field: element.field.clone(), part };
        subkey.to_bytes().split_off(1)
    }
}
