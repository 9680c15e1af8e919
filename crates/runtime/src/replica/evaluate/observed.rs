//! Records what a read looked at, so that replicas can compare their answers.

use meridian_crdt::typed::Element;
use meridian_crdt::{Context, Row};
use meridian_service::{KeyOutcome, RequestError};
use xxhash_rust::xxh3::Xxh3;

/// The rows behind the outcome of a read.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The sum of the rows' digests. Each digest includes the row's dots.
    rows: u128,
    /// The dots of the rows' entries, if they are collected.
    pub(crate) dots: Option<Context>,
    /// Whether the read consulted a cache or an index. Replicas then read different rows.
    pub(crate) is_summary: bool,
}

impl Observed {
    pub(crate) fn new(with_dots: bool) -> Self {
        Self { dots: with_dots.then(Context::default), ..Self::default() }
    }

    pub(super) fn add(&mut self, row: &Row) {
        self.rows = self.rows.wrapping_add(row.digest());
        if let Some(dots) = &mut self.dots {
            row.entries().iter().for_each(|entry| dots.insert(entry.dot));
        }
    }

    /// A digest that is equal on replicas that computed `outcome` in the same way.
    pub(crate) fn digest(&self, outcome: &Result<KeyOutcome, RequestError>) -> u128 {
        if !self.is_summary {
            return self.rows;
        }
        let mut hasher = Xxh3::new();
        if let Ok(KeyOutcome { kind, expires, elements, count, .. }) = outcome {
            let (kind, expires) = (kind.map_or(0, |it| it as u64), expires.map_or(0, |it| it.0));
            [kind, expires, *count].iter().for_each(|it| hasher.update(&it.to_be_bytes()));
            for selected in elements {
                let (name, score) = match &selected.element {
                    Element::Scored(name, score) => (name, *score),
                    Element::Member(name) => (name, 0.0),
                    // The timestamp stands for the field and its value.
                    _ => {
                        hasher.update(&selected.stamp.0.to_be_bytes());
                        continue;
                    }
                };
                hasher.update(&(name.len() as u64).to_be_bytes());
                hasher.update(name);
                hasher.update(&score.to_be_bytes());
            }
        }
        hasher.digest128()
    }
}
