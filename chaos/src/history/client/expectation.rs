//! Service levels that a user requires of a run, written as short sentences.

use std::fmt;
use std::str::FromStr;

use meridian_types::ConsistencyLevel;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::application::FindingKind;
use crate::scenario::FaultKind;
use crate::sim::Micros;

const MILLION: u32 = 1_000_000;

/// A requirement on a run. A `dc` of `None` means each datacenter separately.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expectation {
    /// `LOCAL_QUORUM stays 99.9% available in every DC`.
    Available {
        /// The level of the requests.
        level: ConsistencyLevel,
        /// How many of a million requests must succeed.
        ppm: u32,
        /// The coordinators' datacenter.
        dc: Option<String>,
    },
    /// `LOCAL_QUORUM p99 stays under 50ms in eu`.
    Latency {
        /// The level of the requests.
        level: ConsistencyLevel,
        /// The percentile of the successful requests, in millionths.
        ppm: u32,
        /// The limit.
        under: Micros,
        /// The coordinators' datacenter.
        dc: Option<String>,
    },
    /// `LOCAL_QUORUM succeeds within 200ms on healthy nodes during kill`.
    Succeeds {
        /// The level of the requests.
        level: ConsistencyLevel,
        /// The longest that any request to a healthy node may take.
        within: Micros,
        /// The kind of fault; `None` for the whole run.
        during: Option<String>,
        /// The coordinators' datacenter.
        dc: Option<String>,
    },
    /// `converges within 10s`, counted from the end of the workload and of the last fault.
    Converges(Micros),
    /// `throughput stays above 80% on healthy nodes during stall-disk`.
    Throughput {
        /// The share of those nodes' throughput before the first fault, in millionths.
        ppm: u32,
        /// The kind of fault; `None` for all.
        during: Option<String>,
    },
    /// `lag stays under 20s`, between any two datacenters.
    Lag(Micros),
    /// `WAN traffic stays under 2000 bytes per write`, into each datacenter.
    WanBytes(u64),
    /// `no discarded writes` in the application's data, or `no findings` of any kind but
    /// double-granted updates.
    Without(Option<FindingKind>),
}

impl Expectation {
    /// The datacenter that it names.
    #[must_use]
    pub fn dc(&self) -> Option<&str> {
        match self {
            Self::Available { dc, .. } | Self::Latency { dc, .. } | Self::Succeeds { dc, .. } => {
                dc.as_deref()
            }
            _ => None,
        }
    }

    /// The kind of fault that it names.
    pub(crate) fn fault_kind(&self) -> Option<&str> {
        if let Self::Succeeds { during, .. } | Self::Throughput { during, .. } = self {
            during.as_deref()
        } else {
            None
        }
    }

    pub(crate) fn level(&self) -> Option<ConsistencyLevel> {
        match self {
            Self::Available { level, .. }
            | Self::Latency { level, .. }
            | Self::Succeeds { level, .. } => Some(*level),
            _ => None,
        }
    }
}

/// A sentence that is not an expectation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid expectation `{text}`: {why}; write it like `LOCAL_QUORUM stays 99.9% available in \
     every DC`, `QUORUM p99 stays under 300ms in eu`, `LOCAL_QUORUM succeeds within 1s on \
     healthy nodes during pause`, `throughput stays above 80% on healthy nodes`, `lag stays under \
     20s`, `WAN traffic stays under 2000 bytes per write`, `converges within 10s` or \
     `no discarded writes`"
)]
pub struct ExpectationError {
    text: String,
    why: String,
}

impl FromStr for Expectation {
    type Err = ExpectationError;

    fn from_str(text: &str) -> Result<Self, ExpectationError> {
        let words: Vec<_> = text.split_whitespace().collect();
        parse(&words).map_err(|why| ExpectationError { text: text.to_owned(), why })
    }
}

fn parse(words: &[&str]) -> Result<Expectation, String> {
    let (words, dc) = match words {
        [rest @ .., "in", "every", "DC" | "dc" | "datacenter"] => (rest, None),
        [rest @ .., "in", dc] => (rest, Some((*dc).to_owned())),
        _ => (words, None),
    };
    let (words, during) = match words {
        [rest @ .., "during", kind] if rest.ends_with(&["nodes"]) => {
            let known = FaultKind::names().find(|known| *known == FaultKind::canonical(kind));
            (rest, Some(known.ok_or_else(|| format!("unknown fault kind `{kind}`"))?.to_owned()))
        }
        _ => (words, None),
    };
    let level = |word: &str| word.parse::<ConsistencyLevel>().map_err(|error| error.to_string());
    // A unit may be a word of its own.
    let span = |words: &[&str]| words.concat().parse::<Micros>().map_err(|error| error.to_string());
    let share =
        |words: &[&str]| percent(words.concat().strip_suffix('%').ok_or("the share has no `%`")?);
    match words {
        ["no", "findings"] if dc.is_none() => Ok(Expectation::Without(None)),
        ["no", kind @ ..] if dc.is_none() => {
            let known = FindingKind::ALL.into_iter().find(|it| it.name() == kind.join(" "));
            let names = FindingKind::ALL.map(FindingKind::name).join(", ");
            let unknown = || format!("`no` takes `findings` or one of {names}");
            Ok(Expectation::Without(Some(known.ok_or_else(unknown)?)))
        }
        ["converges", "within", time @ ..] if dc.is_none() => {
            Ok(Expectation::Converges(span(time)?))
        }
        ["lag", "stays", "under", time @ ..] if dc.is_none() => Ok(Expectation::Lag(span(time)?)),
        ["WAN", "traffic", "stays", "under", bytes, "bytes", "per", "write"] if dc.is_none() => {
            bytes
                .parse()
                .map(Expectation::WanBytes)
                .map_err(|_invalid| format!("`{bytes}` is not a number"))
        }
        ["throughput", "stays", "above", words @ .., "on", "healthy", "nodes"] if dc.is_none() => {
            Ok(Expectation::Throughput { ppm: share(words)?, during })
        }
        [name, "stays", words @ .., "available"] => {
            let ppm = share(words)?;
            Ok(Expectation::Available { level: level(name)?, ppm, dc })
        }
        [name, rank, "stays", "under", time @ ..] => {
            let ppm = percent(rank.strip_prefix('p').ok_or("the percentile has no `p`")?)?;
            Ok(Expectation::Latency { level: level(name)?, ppm, under: span(time)?, dc })
        }
        [name, "succeeds", "within", time @ .., "on", "healthy", "nodes"] => {
            Ok(Expectation::Succeeds { level: level(name)?, within: span(time)?, during, dc })
        }
        _ => Err("unknown form".to_owned()),
    }
}

/// Parses a percentage into millionths.
fn percent(text: &str) -> Result<u32, String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let ppm = format!("{whole}{fraction:0<4}").parse().ok();
    ppm.filter(|ppm| !whole.is_empty() && fraction.len() <= 4 && *ppm <= MILLION)
        .ok_or_else(|| format!("`{text}` is not a number from 0 to 100 with at most four decimals"))
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |ppm: &u32| f64::from(*ppm) / 10_000.0;
        let dc = match self {
            Self::Converges(within) => return write!(f, "converges within {within}"),
            Self::Without(kind) => {
                return write!(f, "no {}", kind.map_or("findings", FindingKind::name));
            }
            Self::Lag(under) => return write!(f, "lag stays under {under}"),
            Self::WanBytes(under) => {
                return write!(f, "WAN traffic stays under {under} bytes per write");
            }
            Self::Throughput { ppm, during } => {
                write!(f, "throughput stays above {}% on healthy nodes", percent(ppm))?;
                return during.iter().try_for_each(|kind| write!(f, " during {kind}"));
            }
            Self::Available { level, ppm, dc } => {
                write!(f, "{level} stays {}% available", percent(ppm))?;
                dc
            }
            Self::Succeeds { level, within, during, dc } => {
                write!(f, "{level} succeeds within {within} on healthy nodes")?;
                during.iter().try_for_each(|kind| write!(f, " during {kind}"))?;
                dc
            }
            Self::Latency { level, ppm, under, dc } => {
                write!(f, "{level} p{} stays under {under}", percent(ppm))?;
                dc
            }
        };
        write!(f, " in {}", dc.as_deref().unwrap_or("every DC"))
    }
}

impl Serialize for Expectation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Expectation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_are_printed_in_a_form_that_parses_to_the_same() {
        for (text, printed) in [
            (
                "LOCAL_QUORUM stays 99.9 % available in every DC",
                "LOCAL_QUORUM stays 99.9% available in every DC",
            ),
            ("one stays 100% available", "ONE stays 100% available in every DC"),
            ("QUORUM p99.99 stays under 300 ms in eu", "QUORUM p99.99 stays under 300ms in eu"),
            (
                "ONE succeeds within 1 s on healthy nodes during kill",
                "ONE succeeds within 1s on healthy nodes during kill in every DC",
            ),
            ("no  double grants", "no double grants"),
            ("no double-granted updates", "no double-granted updates"),
            ("no findings", "no findings"),
            ("lag stays under 2 s", "lag stays under 2s"),
            (
                "WAN traffic stays under 9 bytes per write",
                "WAN traffic stays under 9 bytes per write",
            ),
            (
                "throughput stays above 80 % on healthy nodes during cut",
                "throughput stays above 80% on healthy nodes during cut",
            ),
            (
                "throughput stays above 80% on healthy nodes during partition",
                "throughput stays above 80% on healthy nodes during cut",
            ),
            ("converges within 10 s", "converges within 10s"),
        ] {
            let expectation: Expectation = text.parse().unwrap();
            assert_eq!(expectation.to_string(), printed);
            assert_eq!(printed.parse(), Ok(expectation));
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, why) in [
            ("QUORUM stays 101% available", "`101` is not a number"),
            ("QUORUM stays 99,9% available", "`99,9` is not a number"),
            ("QUORUM stays 9.99999% available", "four decimals"),
            ("QUORUM stays % available", "is not a number"),
            ("QUORUM stays 0.999 available", "no `%`"),
            ("MOST stays 99% available", "unknown consistency level `MOST`"),
            ("ONE succeeds within 1s on healthy nodes during kil", "unknown fault kind `kil`"),
            ("ONE stays 9% available during kill", "unknown form"),
            ("no siblings", "one of discarded writes, unresolved siblings"),
            ("converges within 10", "invalid duration `10`"),
            ("converges within 10s in eu", "unknown form"),
        ] {
            let error = text.parse::<Expectation>().unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
