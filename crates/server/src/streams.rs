//! Reads the entries of a Redis stream from the pages of its key, for REST, gRPC and the CLI.

use std::ops::RangeInclusive;

use bytes::Bytes;
use meridian_crdt::typed::stream::{Entry, HEADER, Section, StreamId};
use meridian_crdt::typed::{Element, Kind, Subkey};
use meridian_service::{
    CallContext, KeyElement, KeyOutcome, KeyPart, Mistyped, Outcome, ReadKey, Request, RequestError,
};
use meridian_types::ConsistencyLevel;

use crate::access::Principal;
use crate::front::{Front, LaterPage, apart, in_session};

/// The entries among the rows of a stream.
pub fn stream_entries(rows: &[KeyElement]) -> impl Iterator<Item = Entry> {
    rows.iter().filter_map(|row| match (&row.field, &row.element) {
        (Some(position), Element::Value(value))
            if Section::of(position) == Some(Section::Entry) =>
        {
            Entry::decode(&(position.clone(), value.clone())).ok()
        }
        _ => None,
    })
}

/// The cursor after a page of any key, unless only the groups of a stream follow.
#[must_use]
pub fn next_shown(page: &KeyOutcome) -> Option<&Bytes> {
    page.next.as_ref().filter(|next| !page.is_stream() || is_among_entries(next))
}

/// Whether entries of a stream can follow a page's cursor.
pub(crate) fn is_among_entries(cursor: &Bytes) -> bool {
    (behind(HEADER)..behind_id(StreamId::MAX)).contains(cursor)
}

fn behind(position: Bytes) -> Bytes {
    KeyPart::behind(Some(Kind::LIST), &Subkey::of_list(position).to_bytes())
}

fn behind_id(id: StreamId) -> Bytes {
    behind(Entry::range(&(id..=id)).end)
}

fn invalid(what: &'static str, why: &str) -> RequestError {
    RequestError::InvalidArgument { what, why: why.to_owned() }
}

/// Parses the bounds of `XRANGE`.
pub(crate) fn parse_ids(
    start: Option<&str>,
    end: Option<&str>,
) -> Result<RangeInclusive<StreamId>, RequestError> {
    let parse = |what, text: &str, sequence, inward: fn(StreamId) -> Option<StreamId>| {
        let id = match (text, text.strip_prefix('(')) {
            ("-", _) => Some(StreamId::MIN),
            ("+", _) => Some(StreamId::MAX),
            (_, Some(id)) => StreamId::parse(id.as_bytes(), sequence).and_then(inward),
            (id, None) => StreamId::parse(id.as_bytes(), sequence),
        };
        id.ok_or_else(|| invalid(what, "expected a stream ID such as 1700000000000-0"))
    };
    let start = parse("start", start.unwrap_or("-"), 0, StreamId::next)?;
    Ok(start..=parse("end", end.unwrap_or("+"), u64::MAX, StreamId::previous)?)
}

/// Reads the pages of one key for one client request.
pub(crate) struct PageReader<'a> {
    pub(crate) front: &'a Front,
    pub(crate) caller: Principal,
    pub(crate) context: CallContext,
    /// Its `part` is ignored.
    pub(crate) key: ReadKey,
    /// The latest tokens, before and after each read.
    pub(crate) session: &'a mut Option<Vec<Bytes>>,
}

impl PageReader<'_> {
    /// Waits for the rate limit if there is a cursor. Returns the empty page of [`LaterPage::defer`].
    async fn defer(&mut self, cursor: Option<&Bytes>) -> Option<KeyOutcome> {
        let (caller, table, session) = (&self.caller, &self.key.table, self.session.as_deref());
        let page = LaterPage { caller, table, cursor: cursor?, session };
        let empty = page.defer(self.front, &mut self.context).await?;
        *self.session = empty.session.clone().map(|token| vec![token]);
        Some(empty.of_key())
    }

    /// Reads a page of a key of any type. It passes over leading pages that hold only tombstones, so
    /// the result has a type unless the key is missing.
    pub(crate) async fn page(
        &mut self,
        mut after: Option<Bytes>,
        limit: usize,
    ) -> Result<KeyOutcome, RequestError> {
        loop {
            let read = ReadKey { part: KeyPart::Page { after, limit }, ..self.key.clone() };
            let request = in_session(self.session.clone(), Request::ReadKey(read));
            let outcome = self.front.call_to_the_end(self.caller.clone(), self.context, request);
            let (Outcome::Key(page), token) = apart(outcome.await?) else {
                let (level, why) = (self.key.consistency, "unexpected response type".to_owned());
                return Err(RequestError::Failed { level, acks: Vec::new(), why, write: false });
            };
            *self.session = token.map(|token| vec![token]);
            if page.kind.is_some() || page.next.is_none() {
                return Ok(page);
            }
            after = page.next;
        }
    }

    /// Returns up to `limit` entries with these IDs, and the cursor of the next page.
    pub(crate) async fn entries(
        &mut self,
        ids: RangeInclusive<StreamId>,
        cursor: Option<Bytes>,
        limit: usize,
    ) -> Result<(Vec<Entry>, Option<Bytes>), RequestError> {
        if !cursor.as_ref().is_none_or(is_among_entries) {
            return Err(invalid("cursor", "not from a page of a stream"));
        }
        if let Some(empty) = self.defer(cursor.as_ref()).await {
            return Ok((Vec::new(), empty.next));
        }
        // `XRANGE` is a command, and a command at `ANY` reads one replica.
        if self.key.consistency == ConsistencyLevel::Any {
            self.key.consistency = ConsistencyLevel::One;
        }
        // A read from a cursor takes the key's type on trust.
        let first = self.page(None, 1).await?;
        if first.kind.is_some() && !first.is_stream() {
            return Err(Mistyped::OtherKind.into());
        }
        let start = ids.start().previous().map_or_else(|| behind(HEADER), behind_id);
        let page = self.page(cursor.max(Some(start)), limit).await?;
        let entries = stream_entries(&page.elements).filter(|it| ids.contains(&it.id)).collect();
        Ok((entries, page.next.filter(|next| *next < behind_id(*ids.end()))))
    }
}
