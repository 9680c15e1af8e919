//! Keeps the timelines of a backup from shortening the TTL of a collection that exists.

use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_crdt::typed::{Kind, Stage, Timeline};
use meridian_service::{KeyPart, Outcome, ReadKey, Request, RequestError};
use meridian_types::Millis;
use meridian_wire::records::Record;

use super::import::Import;
use super::import_local::timeline_of;
use super::import_typed::AT_ONCE;
use crate::api::data::resolve::later_deadline;
use crate::net::operation_failed;

impl Import<'_> {
    /// Gives timeline records the deadline of their key in this cluster, if that is later.
    pub(super) async fn extend_timelines(
        &self,
        records: &mut [Record],
    ) -> Result<(), RequestError> {
        let keys = records.chunk_by_mut(|one, other| one.key == other.key);
        let keys: Vec<_> = keys.map(|records| self.extend_key(records)).collect();
        stream::iter(keys).buffer_unordered(AT_ONCE).try_collect().await
    }

    async fn extend_key(&self, records: &mut [Record]) -> Result<(), RequestError> {
        let (table, key) = (self.table.def.name.clone(), records[0].key.clone());
        let (keys, consistency) = (vec![key.clone()], self.level);
        let read = ReadKey { table, key, field: None, part: KeyPart::Kind, consistency };
        let mut outcomes = self.transact(keys, vec![Request::ReadKey(read)], self.level).await?;
        let Some(Outcome::Key(live)) = outcomes.pop() else {
            return Err(operation_failed("the leading replica sent no outcome".to_owned(), true));
        };
        let now = self.importer.env.wall();
        for record in records.iter_mut().filter(|_| live.kind.is_some()) {
            // A deadline that has passed is not written, and a string's belongs to its value.
            if let Some((subkey, timeline)) = timeline_of(record)
                && subkey.kind() != Some(Kind::Value)
                && timeline.key_deadline.is_some_and(|at| at > now)
                && is_later(live.expires, timeline.key_deadline)
            {
                let timeline = extended(timeline, live.expires, now);
                (record.expires, record.value) = (timeline.end(), timeline.to_bytes());
            }
        }
        Ok(())
    }
}

fn is_later(one: Option<Millis>, other: Option<Millis>) -> bool {
    later_deadline(one, other) != other
}

/// The timeline in which the present value lasts at least until `key_deadline`.
fn extended(timeline: Timeline, key_deadline: Option<Millis>, now: Millis) -> Timeline {
    let mut stages = timeline.stages;
    if let Some(present) = stages.iter().find(|it| is_later(it.until, Some(now))).cloned() {
        let until = later_deadline(present.until, key_deadline);
        stages.retain(|stage| is_later(stage.until, until));
        stages.insert(0, Stage { until, ..present });
    }
    Timeline { key_deadline, stages }
}
