//! The steps of an atomic batch over keys, items and bounded counters.

use bytes::Bytes;
use meridian_service::{PutItem, RequestError};
use meridian_types::Millis;

use crate::items::Write;
use crate::{Lifetime, invalid};

/// One write of such a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The key, or the partition key of an item.
    pub key: Bytes,
    /// What to do.
    pub action: StepAction,
    /// The expiry of a key's new value.
    pub lifetime: Lifetime,
    /// The sealed causal context of a key.
    pub context: Option<Bytes>,
}

/// What a [`Step`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// Writes the key's value.
    Put(Bytes),
    /// Deletes the key.
    Delete,
    /// Writes an item.
    Item(Box<Write>),
    /// Adds to a bounded counter.
    Add(i64),
    /// The client has named no action.
    Missing,
}

impl Step {
    /// The write of an item, if the step is one.
    #[must_use]
    pub fn item(&self) -> Option<&Write> {
        if let StepAction::Item(write) = &self.action { Some(write) } else { None }
    }

    /// The put or delete of a key.
    ///
    /// # Errors
    /// The step is neither, or its expiry is invalid.
    pub fn key_write(&self, now: Millis) -> Result<PutItem, RequestError> {
        let value = match &self.action {
            StepAction::Put(value) => Some(value.clone()),
            StepAction::Delete => None,
            _ => return Err(invalid("steps", "each needs `put`, `delete`, `item` or `add`")),
        };
        let (key, context) = (self.key.clone(), self.context.clone());
        Ok(PutItem { key, value, expiry: self.lifetime.resolve(now)?, context, write_id: None })
    }

    pub(crate) fn bytes(&self) -> usize {
        let action = match &self.action {
            StepAction::Put(value) => value.len(),
            StepAction::Item(write) => write.bytes(),
            StepAction::Delete | StepAction::Add(_) | StepAction::Missing => 0,
        };
        self.key.len() + action + self.context.as_ref().map_or(0, Bytes::len)
    }
}
