//! Reads of typed keys, and how they are printed.

use bytes::Bytes;
use clap::Args;
use meridian_client::{Element, Kind, Selection, Span};
use meridian_server::{KeyContents, next_shown, stream_entries};
use meridian_service::{
    Change, End, KeyElement, KeyOutcome, KeyPart, Mistyped, Outcome, Pop, ReadKey, Request,
    RequestError, Shows,
};
use meridian_types::{ConsistencyLevel, TableName};
use serde_json::{Value, json};

use super::{OnKey, bytes};
use crate::cli::connect::Session;
use crate::cli::output::{Failure, Output};
use crate::cli::show;

/// Every element, in pages of the size that `scan` uses.
pub(super) const ALL: KeyPart = KeyPart::Page { after: None, limit: 500 };

/// The most elements that `scan` shows of one key.
const PREVIEW_ELEMENTS: usize = 100;

/// Reads one key or map field.
pub(super) struct Reader {
    session: Session,
    read: ReadKey,
}

impl<A: Args> OnKey<A> {
    pub(super) async fn reader(&self, field: Option<Bytes>) -> Result<Reader, Failure> {
        let session = self.connect.open_in(&self.session).await?;
        let mut reader =
            Reader::new(session, &self.table, bytes(&self.key), self.level.consistency);
        reader.read.field = field;
        Ok(reader)
    }
}

fn mistyped(why: Mistyped) -> Failure {
    RequestError::from(why).into()
}

impl Reader {
    fn new(session: Session, table: &TableName, key: Bytes, consistency: ConsistencyLevel) -> Self {
        let (table, part) = (table.clone(), KeyPart::Kind);
        Self { session, read: ReadKey { table, key, field: None, part, consistency } }
    }

    async fn read(&self, part: KeyPart) -> Result<KeyOutcome, Failure> {
        let request = Request::ReadKey(ReadKey { part, ..self.read.clone() });
        let found = self.session.ask(request, |outcome| match outcome {
            Outcome::Key(found) => Some(found),
            _ => None,
        });
        found.await
    }

    async fn read_as(&self, kind: Kind, part: KeyPart) -> Result<KeyOutcome, Failure> {
        let found = self.read(part).await?;
        if found.kind.is_some_and(|other| other != kind) {
            return Err(mistyped(Mistyped::OtherKind));
        }
        Ok(found)
    }

    /// The first elements. It passes over pages that hold only tombstones.
    async fn first(&self, limit: usize) -> Result<KeyOutcome, Failure> {
        let mut page = self.read(KeyPart::Page { after: None, limit }).await?;
        while page.kind.is_none() && page.next.is_some() {
            page = self.read(KeyPart::Page { after: page.next, limit }).await?;
        }
        Ok(page)
    }

    pub(super) async fn count(&self, kind: Kind, output: Output) -> Result<(), Failure> {
        let count = self.read_as(kind, KeyPart::Count).await?.count;
        output.answer(&json!({ "count": count }), count)
    }

    /// Removes members of the key and prints them.
    pub(super) async fn pop(
        &self,
        (kind, end): (Kind, End),
        count: u16,
        output: Output,
    ) -> Result<(), Failure> {
        let ReadKey { table, key, consistency, .. } = self.read.clone();
        let change = Request::Change(Change {
            table,
            key,
            kind: Some(kind),
            replaces: false,
            condition: None,
            steps: Vec::new(),
            pop: Some(Pop { end, count: count.into() }),
            shows: Shows::Before,
            consistency,
            write_id: None,
        });
        let done = self.session.ask(change, |outcome| match outcome {
            Outcome::Changed(done) => Some(done),
            _ => None,
        });
        let done = done.await?;
        let members = done.steps.into_iter().filter_map(|step| step.element);
        let member = |element| KeyElement { field: None, element, stamp: done.stamp };
        let all = KeyOutcome { elements: members.map(member).collect(), ..KeyOutcome::default() };
        match all.elements.as_slice() {
            [] => Err(Failure::No(format!("key `{}` is empty", show::text(&self.read.key)))),
            _ if output.json => output.line(json!(KeyContents::new(kind, &all))),
            members => members.iter().try_for_each(|it| output.line(text(&it.element, "  "))),
        }
    }

    pub(super) async fn counter(&self, output: Output) -> Result<(), Failure> {
        let found = self.first(1).await?;
        match (found.kind, found.elements.first().map(|it| &it.element)) {
            (None, _) => print_number("0", output),
            (Some(Kind::Value | Kind::GCounter), Some(Element::Value(text))) => {
                let text = show::text(text);
                match text.parse::<serde_json::Number>() {
                    Ok(_) => print_number(&text, output),
                    Err(_) => Err(mistyped(Mistyped::NotANumber)),
                }
            }
            _ => Err(mistyped(Mistyped::OtherKind)),
        }
    }

    /// Prints one line for each element as the pages arrive, or one JSON document at the end. A read
    /// by name fails if it finds nothing.
    pub(super) async fn print(
        &self,
        kind: Kind,
        part: KeyPart,
        output: Output,
    ) -> Result<(), Failure> {
        let names = match &part {
            KeyPart::Members(_, names) => names.clone(),
            _ => Vec::new(),
        };
        let (mut next, mut all, mut printed) = (Some(part), KeyOutcome::default(), 0);
        while let Some(part) = next {
            let page = self.read_as(kind, one_page(&part)).await?;
            next = rest(part, &page);
            (all.expires, printed) = (page.expires, printed + page.elements.len());
            if output.json || kind == Kind::HyperLogLog {
                all.elements.extend(page.elements);
                continue;
            }
            if let Some(counter) = page.bounded() {
                output.line(counter.value())?;
                continue;
            }
            if page.is_stream() {
                entry_texts(&page).try_for_each(|entry| output.line(entry))?;
                continue;
            }
            for KeyElement { field, element, .. } in &page.elements {
                let field = field.as_deref().filter(|_| names.len() != 1).map(show::text);
                let words = field.into_iter().chain([text(element, "  ")]);
                output.line(Vec::from_iter(words).join("  "))?;
            }
        }
        let mut document = json!(KeyContents::new(kind, &all));
        if output.json {
            document["expires"] = json!(all.expires.map(show::time));
            output.line(document)?;
        } else if let Some(estimate) = document.get("estimate") {
            output.line(estimate)?;
        }
        if let Some(expires) = all.expires {
            output.note(format_args!("expires {}", show::time(expires)));
        }
        if printed == 0 && !names.is_empty() {
            let names = Vec::from_iter(names.iter().map(|name| show::text(name))).join("`, `");
            let key = show::text(&self.read.key);
            return Err(Failure::No(format!("`{names}` not found in key `{key}`")));
        }
        Ok(())
    }
}

/// As much of a part as one request may ask for.
fn one_page(part: &KeyPart) -> KeyPart {
    let mut part = part.clone();
    if let KeyPart::Selected(_, selection) = &mut part {
        selection.count = selection.count.min(Selection::MAX_COUNT);
    }
    part
}

/// What remains of a part after one of its pages.
fn rest(part: KeyPart, page: &KeyOutcome) -> Option<KeyPart> {
    match part {
        KeyPart::Page { limit, .. } => {
            next_shown(page).cloned().map(|next| KeyPart::Page { after: Some(next), limit })
        }
        KeyPart::Selected(kind, selection) => {
            let read = page.elements.len() as u64;
            let skip = selection.skip.saturating_add(read);
            let count = selection.count.saturating_sub(read);
            let has_more = read > 0 && count > 0 && skip < page.count;
            has_more.then_some(KeyPart::Selected(kind, Selection { skip, count, ..selection }))
        }
        _ => None,
    }
}

/// Prints a number with its exact digits. JSON has an infinite score as a string.
pub(super) fn print_number(number: &str, output: Output) -> Result<(), Failure> {
    match output.json {
        true if number.ends_with("inf") => output.line(json!({ "value": number })),
        true => output.line(format_args!("{{\"value\":{number}}}")),
        false => output.line(number),
    }
}

fn text(element: &Element, before_score: &str) -> String {
    match element {
        Element::Value(bytes) | Element::Member(bytes) => show::text(bytes),
        Element::Scored(member, score) => format!("{}{before_score}{score}", show::text(member)),
        Element::Versions(all) => Vec::from_iter(all.iter().map(|it| show::text(it))).join(" | "),
        Element::On => "on".to_owned(),
        Element::Registers(..) => "(hyperloglog)".to_owned(),
    }
}

/// Each entry of a stream as `ID {name: value, ...}`.
fn entry_texts(page: &KeyOutcome) -> impl Iterator<Item = String> {
    stream_entries(&page.elements).map(|entry| {
        let pairs = entry.fields.as_chunks().0.iter();
        let pairs =
            pairs.map(|[name, value]| format!("{}: {}", show::text(name), show::text(value)));
        format!("{} {{{}}}", entry.id, Vec::from_iter(pairs).join(", "))
    })
}

/// Prints a key of any type, for `get`. Returns whether the key exists.
pub(in crate::cli) async fn print_any(
    session: Session,
    (table, key): (&TableName, &str),
    consistency: ConsistencyLevel,
    output: Output,
) -> Result<bool, Failure> {
    let reader = Reader::new(session, table, bytes(key), consistency);
    let Some(kind) = reader.read(KeyPart::Kind).await?.kind else { return Ok(false) };
    let by_score = Selection { span: Span::All, reversed: false, skip: 0, count: u64::MAX };
    let part = if kind == Kind::SortedSet { KeyPart::Selected(kind, by_score) } else { ALL };
    reader.print(kind, part, output).await?;
    // Only an element tells a list or stream from a register.
    let first = if kind == Kind::LIST { reader.first(1).await? } else { KeyOutcome::default() };
    output.note(format_args!("type: {}", type_name(&json!(KeyContents::new(kind, &first)))));
    Ok(true)
}

fn type_name(contents: &Value) -> String {
    contents["type"].as_str().unwrap_or_default().replace('_', " ")
}

/// The first elements of a key as JSON and as text, for `scan`; `None` if the key is missing.
pub(in crate::cli) async fn preview(
    session: &Session,
    (table, key): (&TableName, &Bytes),
    consistency: ConsistencyLevel,
) -> Result<Option<(Value, String)>, Failure> {
    let reader = Reader::new(session.clone(), table, key.clone(), consistency);
    Ok(describe(&reader.first(PREVIEW_ELEMENTS).await?))
}

/// The first page of a key as JSON and as text; `None` if the key is missing.
pub(in crate::cli) fn describe(page: &KeyOutcome) -> Option<(Value, String)> {
    let mut contents = json!(KeyContents::new(page.kind?, page));
    let more = next_shown(page).map(|_| "...".to_owned());
    contents["truncated"] = more.is_some().into();
    contents["expires"] = json!(page.expires.map(show::time));
    let fields = page.elements.chunk_by(|one, next| one.field.is_some() && one.field == next.field);
    let parts = fields.map(|elements| {
        let texts = Vec::from_iter(elements.iter().map(|it| text(&it.element, ": "))).join(", ");
        match (&elements[0].field, &elements[0].element) {
            (None, _) => texts,
            (Some(field), Element::Member(_) | Element::Scored(..)) => {
                format!("{}: {{{texts}}}", show::text(field))
            }
            (Some(field), _) => format!("{}: {texts}", show::text(field)),
        }
    });
    let parts = match (contents.get("estimate"), page.bounded()) {
        (Some(estimate), _) => vec![format!("about {estimate} items")],
        (_, Some(it)) => vec![format!("value: {}, bound: {}", it.value(), it.bound())],
        _ if page.is_stream() => entry_texts(page).chain(more).collect(),
        _ => parts.chain(more).collect(),
    };
    let summary = format!("{} {{{}}}", type_name(&contents), parts.join(", "));
    Some((contents, summary))
}
