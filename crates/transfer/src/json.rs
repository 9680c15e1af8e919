//! Splits JSON Lines, arrays and sequences of indented objects into documents.

use std::fmt;
use std::io::{BufRead, Read};

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::error::{Result, at_line, list, quote};
use crate::input::Text;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// How the documents of a file are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// By line ends, so an invalid line does not affect the next.
    Lines,
    /// By their brackets, in top-level arrays or one after the other.
    Brackets,
}

/// Comments, and the code fences of text that was copied from Markdown.
pub(crate) fn is_remark(line: &[u8]) -> bool {
    [&b"//"[..], b"#", b"```"].iter().any(|mark| line.starts_with(mark))
}

impl Framing {
    /// `None` if the text does not look like JSON.
    pub(crate) fn detect(head: &[u8]) -> Option<Self> {
        let mut rest = head.trim_ascii_start();
        while is_remark(rest) {
            rest = rest[rest.iter().position(|byte| *byte == b'\n')?..].trim_ascii_start();
        }
        let mut lines = rest.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let is_object = |line: &[u8]| {
            line.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(line).is_ok()
        };
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
        let error = values.next()?.err();
        let is_complete = error.is_none();
        let starts_validly = error.is_none_or(|error| error.is_eof());
        match rest {
            [b'[', after @ ..] if starts_validly || after.trim_ascii().starts_with(b"{") => {
                Some(Self::Brackets)
            }
            [b'{', ..] => {
                let first = lines.next()?;
                // JSON Lines may start with an invalid line, or with one that exceeds the head.
                let is_line = is_object(first)
                    || !starts_validly && first != b"{"
                    || first.len() == rest.len() && !is_complete;
                Some(if is_line { Self::Lines } else { Self::Brackets })
            }
            _ => lines.take(20).any(is_object).then_some(Self::Lines),
        }
    }
}

/// The text of one value, which may be invalid.
pub(crate) struct Document {
    /// The line on which it starts.
    pub(crate) line: u64,
    /// `None` if it exceeds the limit.
    pub(crate) text: Option<Vec<u8>>,
}

pub(crate) struct Documents {
    reader: Box<dyn BufRead + Send>,
    framing: Framing,
    limit: usize,
    /// The number of line ends that were read.
    lines: u64,
    /// The line on which the open top-level array began.
    array: Option<u64>,
}

impl Documents {
    pub(crate) fn new(text: Text, framing: Framing, limit: usize) -> Self {
        Self { reader: text.reader, framing, limit, lines: 0, array: None }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Document>> {
        match self.framing {
            Framing::Lines => self.next_line(),
            Framing::Brackets => self.next_value(),
        }
    }

    fn next_line(&mut self) -> Result<Option<Document>> {
        loop {
            // The limit does not include a CR LF.
            let (mut line, most) = (Vec::new(), self.limit + 2);
            if self.reader.by_ref().take(most as u64).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            self.lines += 1;
            let is_cut = line.len() == most && !line.ends_with(b"\n");
            if is_cut {
                self.reader.skip_until(b'\n')?;
            }
            // Concatenated files have marks in the middle.
            let text = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line).trim_ascii();
            if is_cut || !text.is_empty() && !is_remark(text) {
                let text = (!is_cut && text.len() <= self.limit).then(|| text.to_vec());
                return Ok(Some(Document { line: self.lines, text }));
            }
        }
    }

    fn next_value(&mut self) -> Result<Option<Document>> {
        loop {
            let line = self.lines + 1;
            match (self.reader.fill_buf()?.first().copied(), self.array) {
                (None, None) => return Ok(None),
                (None, Some(opened)) => {
                    return Err(at_line(
                        opened,
                        "the array is never closed; the file may be truncated",
                    ));
                }
                (Some(b'['), None) => self.array = Some(line),
                (Some(b']'), Some(_)) => self.array = None,
                (Some(b'\n'), _) => self.lines += 1,
                (Some(b' ' | b'\t' | b'\r' | b','), _) => {}
                (Some(b'/' | b'#' | b'`'), _) => {
                    self.skip_remark()?;
                    continue;
                }
                (Some(b'{'), _) => return self.read_object().map(Some),
                (Some(_), _) => {
                    return Err(at_line(line, "expected a JSON object, which starts with `{`"));
                }
            }
            self.reader.consume(1);
        }
    }

    fn skip_remark(&mut self) -> Result<()> {
        let mut start = Vec::new();
        self.reader.by_ref().take(3).read_until(b'\n', &mut start)?;
        self.lines += 1;
        if !is_remark(&start) {
            return Err(at_line(
                self.lines,
                "only comments that start with `//` or `#` are allowed",
            ));
        }
        if !start.ends_with(b"\n") {
            self.reader.skip_until(b'\n')?;
        }
        Ok(())
    }

    /// Reads up to the matching brace. An object that spans lines loses its indentation.
    fn read_object(&mut self) -> Result<Document> {
        let (line, mut scanner, mut text) = (self.lines + 1, Scanner::default(), Some(Vec::new()));
        loop {
            let buffer = self.reader.fill_buf()?;
            if buffer.is_empty() {
                return Err(at_line(line, "the object is never closed; the file may be truncated"));
            }
            let mut used = 0;
            for &byte in buffer {
                used += 1;
                if byte == b'\n' && scanner.is_in_string {
                    return Err(at_line(self.lines + 1, "invalid JSON: a string is not closed"));
                }
                self.lines += u64::from(byte == b'\n');
                scanner.step(byte);
                if scanner.depth == 0 {
                    break;
                }
            }
            text.take_if(|text| text.len() + used > self.limit);
            if let Some(text) = &mut text {
                text.extend_from_slice(&buffer[..used]);
            }
            self.reader.consume(used);
            if scanner.depth == 0 {
                let text = if self.lines < line { text } else { text.map(compact) };
                return Ok(Document { line, text });
            }
        }
    }
}

/// Tracks strings and nesting. `serde_json` validates the result.
#[derive(Default)]
struct Scanner {
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    fn step(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' => self.depth += 1,
            b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }
}

/// Leaves invalid JSON unchanged, because removing a space could make it valid.
fn compact(mut text: Vec<u8>) -> Vec<u8> {
    if serde_json::from_slice::<IgnoredAny>(&text).is_ok() {
        let mut scanner = Scanner::default();
        text.retain(|byte| {
            scanner.step(*byte);
            scanner.is_in_string || !byte.is_ascii_whitespace()
        });
    }
    text
}

/// Describes an error without its position, which is relative to the document.
pub(crate) fn describe(error: &serde_json::Error, text: &str) -> String {
    let full = error.to_string();
    let what = full.rsplit_once(" at line ").map_or(&full[..], |(what, _)| what);
    if error.is_data() {
        return what.chars().filter(|letter| !letter.is_control()).take(300).collect();
    }
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let near = &line[line.floor_char_boundary(error.column().saturating_sub(12))..];
    format!("invalid JSON: {what} near {}", quote(near))
}

/// A string's content, or a number exactly as it is written.
pub(crate) fn key_text(value: &RawValue) -> Option<String> {
    match value.get().as_bytes() {
        [b'-' | b'0'..=b'9', ..] => Some(value.get().to_owned()),
        _ => serde_json::from_str(value.get()).ok(),
    }
}

/// The fields of an object as they are written, including repeated names.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        input.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(
        mut self,
        mut object: A,
    ) -> std::result::Result<Self, A::Error> {
        while let Some(field) = object.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

pub(crate) fn fields_of(text: &str) -> std::result::Result<Vec<(String, &RawValue)>, String> {
    let Fields(fields) = serde_json::from_str(text).map_err(|error| match error.is_data() {
        true => format!("expected a JSON object, but found {}", quote(text)),
        false => describe(&error, text),
    })?;
    Ok(fields)
}

/// The values at a path such as `user.id`. A field whose name has the dots takes precedence.
fn values_at<'a>(fields: &[(String, &'a RawValue)], path: &str) -> Vec<&'a RawValue> {
    let exact: Vec<_> = fields.iter().filter(|it| it.0 == path).map(|it| it.1).collect();
    if !exact.is_empty() {
        return exact;
    }
    let nested = fields.iter().filter_map(|(name, value)| {
        let rest = path.strip_prefix(name.as_str())?.strip_prefix('.')?;
        Some(values_at(&fields_of(value.get()).ok()?, rest))
    });
    nested.flatten().collect()
}

/// The key in a field of an object.
pub(crate) fn key_of(text: &str, field: &str) -> std::result::Result<String, String> {
    let fields = fields_of(text)?;
    let mut keys = values_at(&fields, field).into_iter();
    if let Some(value) = keys.next() {
        if keys.any(|other| other.get() != value.get()) {
            return Err(format!("the object has two different values for `{field}`"));
        }
        return key_text(value).ok_or_else(|| {
            let inner = fields_of(value.get()).unwrap_or_default();
            let path = inner.first().map(|(name, _)| quote(&format!("{field}.{name}")));
            let advice = path.map(|path| format!("; name a field inside it, such as {path}"));
            format!("`{field}` must be a string or a number{}", advice.unwrap_or_default())
        });
    }
    let mut why = format!("missing field `{field}`");
    if !fields.is_empty() {
        why += &format!("; the object has {}", list(fields.iter().map(|(name, _)| name.as_str())));
    }
    let holds_rows = |value: &RawValue| {
        value.get().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'))
    };
    if let Some((name, _)) = fields.iter().find(|(_, value)| holds_rows(value)) {
        why += &format!("; if the rows are in {}, extract that array first", quote(name));
    }
    Err(why)
}
