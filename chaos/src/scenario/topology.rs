//! The topology of a scenario: a built-in one, or a file as `meridian dev` takes it.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use meridian_topology::Shape;
use serde::{Deserialize, Deserializer, Serializer, de};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::locate::line_at;
use super::{Mistake, ScenarioError};

const DEFAULT: &str = "three-dc";

/// Reads a built-in topology, or a topology file whose path is relative to `folder`.
///
/// # Errors
/// There is no such topology, or the file is invalid.
pub fn read_topology(named: &str, folder: &Path) -> Result<Shape, ScenarioError> {
    let path = folder.join(named);
    let is_toml = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("toml"));
    match Shape::named(named) {
        Err(_) if is_toml || path.is_file() => Ok(read_topology_file(&path)?.0),
        built_in => built_in.map_err(|error| refused(error.to_string())),
    }
}

/// Reads a topology file, and returns its text too.
///
/// # Errors
/// The file cannot be read, or is invalid.
pub fn read_topology_file(path: &Path) -> Result<(Shape, String), ScenarioError> {
    let (mut text, shown) = (String::new(), path.display());
    let limit = Shape::MAX_BYTES as u64 + 1;
    let read = File::open(path).and_then(|file| file.take(limit).read_to_string(&mut text));
    read.map_err(|error| refused(format!("cannot read topology file {shown}: {error}")))?;
    if text.len() > Shape::MAX_BYTES {
        return Err(refused(format!("topology file {shown} is over {} bytes", Shape::MAX_BYTES)));
    }
    let invalid = |error| refused(format!("invalid topology file {shown}: {error}"));
    Ok((Shape::parse(&text).map_err(invalid)?, text))
}

fn refused(message: String) -> ScenarioError {
    ScenarioError::Topology { message }
}

/// Returns `given`, or else the topology that the scenario names. A built-in name takes the place of
/// that in `root`, because deserializing reads no files.
pub(super) fn take(
    root: &mut DeTable<'_>,
    text: &str,
    folder: &Path,
    mut given: Option<Shape>,
) -> Result<Option<Shape>, Mistake> {
    if let Some(value) = root.get_mut("topology")
        && let Some(named) = value.get_ref().as_str()
    {
        if given.is_none() {
            let line = line_at(text, value.span().start);
            given = Some(read_topology(named, folder).map_err(|error| Mistake { line, error })?);
        }
        *value = Spanned::new(value.span(), DeValue::String(DEFAULT.into()));
    }
    Ok(given)
}

pub(super) fn default() -> Shape {
    Shape::named(DEFAULT).unwrap_or_else(|_| unreachable!("{DEFAULT} is built in"))
}

pub(super) fn serialize<S: Serializer>(shape: &Shape, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(shape.name())
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Shape, D::Error> {
    Shape::named(&String::deserialize(from)?).map_err(de::Error::custom)
}
