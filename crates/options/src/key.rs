//! The description of a key.

/// What a key's value looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text that is not empty.
    Text,
    /// As text, but never shown.
    Secret,
    /// A path; a relative one is relative to the file that names it, otherwise to the working
    /// directory.
    Path,
    /// `IP:port`.
    Address,
    /// `IP:port`, or `off`.
    Switchable,
    /// A whole number within bounds, both included.
    Number {
        /// The least.
        min: u64,
        /// The most.
        max: u64,
        /// The unit, for people.
        unit: &'static str,
    },
    /// One of these words.
    Word(&'static [&'static str]),
    /// `true` or `false`.
    Bool,
}

impl Kind {
    /// What is allowed, as errors and the reference say it.
    #[must_use]
    pub fn allowed(&self) -> String {
        match self {
            Self::Text | Self::Secret => "a non-empty string".to_owned(),
            Self::Path => "a path".to_owned(),
            Self::Address => "IP:port, such as 127.0.0.1:5001".to_owned(),
            Self::Switchable => "IP:port, such as 127.0.0.1:7001, or off".to_owned(),
            Self::Number { min, max, unit } => format!("{min} to {max} {unit}"),
            Self::Word(words) => words.join(", "),
            Self::Bool => "true or false".to_owned(),
        }
    }
}

/// What a key is when nobody sets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Default {
    /// Nothing can start without it; the text says what to write.
    Required(&'static str),
    /// Not set.
    Unset,
    /// A text.
    Text(&'static str),
    /// A number.
    Number(u64),
    /// A switch.
    Bool(bool),
}

impl std::fmt::Display for Default {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Required(_) => f.write_str("required"),
            Self::Unset => f.write_str("not set"),
            Self::Text(text) => f.write_str(text),
            Self::Number(number) => number.fmt(f),
            Self::Bool(switch) => switch.fmt(f),
        }
    }
}

/// One key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// `section.key`.
    pub path: &'static str,
    /// What its value looks like.
    pub kind: Kind,
    /// What it is when nobody sets it.
    pub default: Default,
    /// What it is for, how to choose it, and what it costs.
    pub about: &'static str,
}

pub(crate) const fn key(
    path: &'static str,
    kind: Kind,
    default: Default,
    about: &'static str,
) -> Key {
    Key { path, kind, default, about }
}

pub(crate) const fn number(
    path: &'static str,
    [min, default, max]: [u64; 3],
    unit: &'static str,
    about: &'static str,
) -> Key {
    key(path, Kind::Number { min, max, unit }, Default::Number(default), about)
}

/// A size that follows from the memory budget unless it is set.
pub(crate) const fn derived_size(
    path: &'static str,
    [min, max]: [u64; 2],
    about: &'static str,
) -> Key {
    key(path, Kind::Number { min, max, unit: "MiB" }, Default::Unset, about)
}
