//! The functions that every node has, by name.

#[cfg(feature = "documents")]
pub(crate) mod automerge;
#[cfg(feature = "crdts")]
mod crdts;
pub(crate) mod json;
mod order;
#[cfg(feature = "documents")]
mod reader;
mod text;
#[cfg(feature = "documents")]
mod yjs;

#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::json::Json;
use crate::{MergeFault, MergeFn, Strength};

type KindsCheck = fn(&[u8], &[u8]) -> Result<(), MergeFault>;

/// A merge function that is part of the program.
#[derive(Debug)]
pub struct Builtin {
    /// Its name: what a table's policy says behind `merge:`.
    pub name: &'static str,
    /// What it is.
    pub strength: Strength,
    /// What it does, in a sentence.
    pub about: &'static str,
    samples: &'static [&'static [u8]],
    function: fn(&[Bytes]) -> Result<Bytes, MergeFault>,
}

/// The functions that need no Cargo feature; [`builtins`] lists all. While nodes of two releases
/// run, they answer alike only where a name has kept its meaning.
pub const BUILTINS: [Builtin; 6] = [
    Builtin {
        name: "max",
        strength: Strength::Lattice,
        about: "the largest value: numbers by value, times by instant and other values by bytes",
        samples: &[b"7", b"12", b"12.0", b"-3.5\n", b"2026-01-31T12:00:00Z", b"abc", b"b", b""],
        function: order::max,
    },
    Builtin {
        name: "min",
        strength: Strength::Lattice,
        about: "the smallest value, in the same order as `max`",
        samples: &[b"7", b"12", b"12.0", b"-3.5\n", b"2026-01-31T12:00:00Z", b"abc", b"b", b""],
        function: order::min,
    },
    Builtin {
        name: "longest",
        strength: Strength::Lattice,
        about: "the longest value; ties go to the bytewise largest",
        samples: &[b"a", b"ab", b"ba", b"", b"a longer one"],
        function: order::longest,
    },
    Builtin {
        name: "union-json",
        strength: Strength::Lattice,
        about: "the sorted union of JSON arrays, without duplicates",
        samples: &[b"[1,2]", b"[2,1.0]", br#"["a",{"b":[2,1]}]"#, b"[]"],
        function: json::union,
    },
    Builtin {
        name: "deep-merge-json",
        strength: Strength::Lattice,
        about: "a recursive JSON merge: objects by field, arrays by union, other values by maximum",
        samples: &[
            br#"{"a":1,"b":{"c":[2,1]}}"#,
            br#"{"a":"x","b":{"c":[3],"d":null}}"#,
            br#"{"a":"10","b":7}"#,
            b"[1]",
        ],
        function: json::deep_merge,
    },
    Builtin {
        name: "three-way-text",
        strength: Strength::Resolver,
        about: r#"a line-by-line three-way merge of values like {"base": "...", "text": "..."}"#,
        samples: &[
            br#"{"base":"a\nb\nc","text":"a\nB\nc"}"#,
            br#"{"base":"a\nb\nc","text":"a\nb\nc\nd"}"#,
            br#"{"text":"a\nx"}"#,
        ],
        function: text::three_way,
    },
];

/// The function with this name.
#[must_use]
pub fn builtin(name: &str) -> Option<&'static Builtin> {
    builtins().find(|builtin| builtin.name == name)
}

/// All built-in functions of this build.
pub fn builtins() -> impl Iterator<Item = &'static Builtin> {
    const GROUPS: &[&[Builtin]] = &[
        &BUILTINS,
        #[cfg(feature = "crdts")]
        &crdts::BUILTINS,
        #[cfg(feature = "documents")]
        &[yjs::BUILTIN, automerge::BUILTIN],
    ];
    GROUPS.iter().copied().flatten()
}

impl Builtin {
    /// Whether users' functions may not have this name. A name that was free in an earlier release
    /// stays usable, so that scripts and backups keep working.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        !matches!(self.name, "yjs" | "automerge")
    }

    /// Whether it orders values of different kinds, which [`MergeFn::admit`] therefore refuses.
    #[must_use]
    pub fn compares_kinds(&self) -> bool {
        self.kinds_check().is_some()
    }

    fn kinds_check(&self) -> Option<KindsCheck> {
        match self.name {
            "max" | "min" => Some(order::check_kinds),
            "deep-merge-json" => Some(|a, b| {
                json::check_kinds("", &Json::read(a)?, &Json::read(b)?)
                    .map_err(MergeFault::NotUnderstood)
            }),
            _ => None,
        }
    }
}

impl MergeFn for Builtin {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        (self.function)(siblings)
    }

    fn admit(&self, values: &[Bytes]) -> Result<(), MergeFault> {
        match (values, self.kinds_check()) {
            ([stored, new], Some(check)) => check(stored, new),
            _ => self.merge(values).map(drop),
        }
    }

    fn samples(&self) -> Vec<Bytes> {
        self.samples.iter().map(|sample| Bytes::from_static(sample)).collect()
    }
}
