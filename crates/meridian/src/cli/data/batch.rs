//! The input file of `item batch`.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_client::{Condition, Expiry, ItemWrite};
use meridian_server::DoorLimits;
use meridian_transfer::ReadError;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::bounds::Bounds;
use super::sort_key::Given;
use crate::cli::connect::duration;
use crate::cli::input::unreadable;
use crate::cli::output::Failure;
use crate::cli::show;

type Json = Option<Box<RawValue>>;

/// A write, with its bounds if it deletes a range.
type Parsed = (ItemWrite, Bounds);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Write {
    sort_key: Json,
    #[serde(default, deserialize_with = "with_null")]
    put: Json,
    #[serde(default)]
    delete: bool,
    #[serde(default)]
    touch: bool,
    delete_range: Option<Range>,
    ttl: Option<String>,
    context: Option<String>,
    condition: Option<String>,
    if_version: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a JSON object")]
struct Range {
    #[serde(deserialize_with = "with_null")]
    start: Json,
    #[serde(deserialize_with = "with_null")]
    end: Json,
    #[serde(deserialize_with = "with_null")]
    prefix: Json,
}

/// Tells null from a missing property, so that a script's missing bound does not widen a delete.
fn with_null<'de, D: Deserializer<'de>>(input: D) -> Result<Json, D::Error> {
    Box::deserialize(input).map(Some)
}

pub(super) fn read(path: &Path) -> Result<Vec<Parsed>, Failure> {
    parse(path).map_err(|why| unreadable(path, &ReadError::Invalid(format!("{why:#}"))))
}

fn parse(path: &Path) -> Result<Vec<Parsed>> {
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let (mut bytes, limit) = (Vec::new(), DoorLimits::DEFAULT.request_bytes);
    input.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() <= limit, "it exceeds the request limit of {limit} bytes");
    let text = std::str::from_utf8(&bytes)?.trim_start_matches('\u{feff}');
    let writes: Vec<Write> = match text.trim_start().starts_with('[') {
        true => serde_json::from_str(text)?,
        false => serde_json::Deserializer::from_str(text).into_iter().collect::<Result<_, _>>()?,
    };
    let numbered = writes.into_iter().zip(1..);
    numbered
        .map(|(write, number)| write.convert().with_context(|| format!("write {number}")))
        .collect()
}

/// Parses the property `item` in the input of `batch`.
pub(in crate::cli) fn item_write(json: &str) -> Result<Parsed> {
    serde_json::from_str::<Write>(json).context("invalid `item`")?.convert()
}

impl Write {
    fn convert(self) -> Result<Parsed> {
        let key = |json: Json| {
            json.map(|it| Given::from_json(it.get())).transpose().context("invalid sort key")
        };
        let mut bounds = Bounds::default();
        let write = match (key(self.sort_key)?, self.put, self.delete, self.delete_range) {
            (Some(key), None, false, None) if self.touch => ItemWrite::touch(key),
            _ if self.touch => bail!("`touch` needs `sort_key`, and excludes the other actions"),
            (Some(key), Some(value), false, None) => match value.get() {
                "null" => bail!("`put` is null; to delete, use `\"delete\": true`"),
                json if json.starts_with('"') => {
                    ItemWrite::put(key, serde_json::from_str::<String>(json)?)
                }
                json => ItemWrite::put(key, json.to_owned()),
            },
            (Some(key), None, true, None) => ItemWrite::delete(key),
            (Some(key), None, false, None) => ItemWrite::check(key),
            (None, None, false, Some(Range { start, end, prefix })) => {
                bounds = Bounds { start: key(start)?, end: key(end)?, prefix: key(prefix)? };
                ItemWrite::delete_range(bounds.range())
            }
            _ => bail!("expected `sort_key` with `put` or `delete`, or only `delete_range`"),
        };
        let write = match self.ttl.as_deref() {
            None => write,
            Some("never") => write.expiry(Expiry::Never),
            Some("keep") => write.expiry(Expiry::Keep),
            Some(text) => write.ttl(duration(text).map_err(|why| anyhow!("invalid ttl: {why}"))?),
        };
        let write = match self.condition.as_deref() {
            None => write,
            Some("absent") => write.condition(Condition::Absent),
            Some("present") => write.condition(Condition::Present),
            Some(_) => bail!("`condition` must be `absent` or `present`"),
        };
        let context = self.context.as_deref().map(show::parse_context).transpose();
        let write = write.context(context.map_err(|why| anyhow!("{why}"))?);
        Ok((self.if_version.into_iter().fold(write, ItemWrite::if_version), bounds))
    }
}
