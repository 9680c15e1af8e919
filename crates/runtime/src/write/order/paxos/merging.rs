//! What a round does with a merge function: a put without a context merges, as it does at other
//! levels, and a precondition sees the merged value.

use std::sync::Arc;

use meridian_service::{Mistyped, ReadValue, RequestError};
use meridian_types::Limits;

use super::SerialOps;
use super::plan::Write;
use super::state::{Expected, State};
use super::target::Target;
use crate::coordinate::Merger;
use crate::env::invalid;
use crate::read::{SiblingName, name_sibling};
use crate::replica::{Edit, last_deadline};

/// Puts with the same relative TTL can be decided in another order than that of their deadlines.
const MAX_EXTENSION_MS: u64 = 120_000;

/// Turns such a put into one of the merged value, because a round stores a single value.
pub(super) async fn merge_into(
    write: &mut Write,
    current: &[ReadValue],
    (merger, function): (&Arc<Merger>, &str),
    limits: &Limits,
) -> Result<(), RequestError> {
    let applies = write.expected.is_none() && write.condition.is_none_or(|it| it.holds(true));
    let (Edit::Put { value, expires }, true, [_, ..]) = (&mut write.edit, applies, current) else {
        return Ok(());
    };
    // No part of the result may expire early or never, and the put must not outlive its TTL by much.
    if let Some(own) = expires {
        *own = match (*own, last_deadline(current)) {
            (None, None) => None,
            (Some(own), Some(others)) if others <= own.plus(MAX_EXTENSION_MS) => {
                Some(own.max(others))
            }
            _ => {
                let why = "the put would be merged into a value with another lifetime; keep the \
                           key's TTL, or send a context to replace the value";
                return Err(invalid("ttl", why));
            }
        };
    }
    let values = current.iter().map(|it| &it.value).chain([&*value]).cloned().collect();
    *value = merger.merge(function, values).await.map_err(|fault| RequestError::NotMerged {
        function: function.to_owned(),
        why: name_sibling(fault, &SiblingName::all_of(current)).to_string(),
    })?;
    Ok(limits.check_value(value.len())?)
}

impl SerialOps {
    /// Makes a write fail unless its precondition holds for what readers get of a state.
    pub(super) async fn check_precondition(
        &self,
        target: &Target,
        write: &mut Write,
        state: &State,
    ) -> Result<(), RequestError> {
        let Some(precondition) = write.precondition.take() else { return Ok(()) };
        if state.is_collection {
            return Err(Mistyped::OtherKind.into());
        }
        let shown =
            self.row_reader.merge_values(&target.table, target.name(), state.values.clone());
        if !precondition.holds(&shown.await?) {
            write.expected = Some(Expected::Nothing);
        }
        Ok(())
    }
}
