//! Replaces the siblings of an export with the value that readers of its table got.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::later_deadline;
use meridian_types::Millis;
use meridian_wire::records::Record;

use crate::error::quote;
use crate::source::Parsed;

/// The most that the siblings of one key may take in memory.
const MAX_BYTES: usize = 256 << 20;

/// Merges values, or says why it cannot.
pub type MergeFn = dyn Fn(&[Bytes]) -> Result<Bytes, String> + Send + Sync;

/// The merge function of an exported table.
#[derive(Clone)]
pub struct Merge {
    /// Merges several values, or says why it cannot.
    pub function: Arc<MergeFn>,
    /// Siblings that have expired by this time are left out.
    pub now: Millis,
}

/// The consecutive records of one key or item.
pub(super) struct Siblings {
    /// The first record, until a live one gives it the latest deadline.
    merged: Record,
    values: Vec<Bytes>,
    bytes: usize,
    now: Millis,
}

impl Siblings {
    pub(super) fn new(first: Record, now: Millis) -> Self {
        let mut siblings = Self { merged: first.clone(), values: Vec::new(), bytes: 0, now };
        siblings.add(first);
        siblings
    }

    pub(super) fn includes(&self, record: &Record) -> bool {
        record.key == self.merged.key && record.subkey == self.merged.subkey
    }

    pub(super) fn add(&mut self, Record { value, expires, .. }: Record) {
        if expires.is_some_and(|at| at <= self.now) {
            return;
        }
        self.merged.expires = later_deadline(self.merged.expires, expires);
        self.bytes += value.len() + size_of::<Bytes>();
        if self.bytes <= MAX_BYTES {
            self.values.push(value);
        }
    }

    pub(super) fn merge(self, Merge { function, .. }: &Merge) -> Parsed {
        let value = match &self.values[..] {
            _ if self.bytes > MAX_BYTES => Err(format!("they have more than {MAX_BYTES} bytes")),
            [] => return Ok(self.merged),
            // Readers get a single value as it was written.
            [only] => Ok(only.clone()),
            values => function(values),
        };
        let key = quote(&String::from_utf8_lossy(&self.merged.key));
        let value =
            value.map_err(|why| format!("cannot merge the siblings of key {key}: {why}"))?;
        Ok(Record { value, ..self.merged })
    }
}
