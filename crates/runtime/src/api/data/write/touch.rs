//! Changes the expiry of a key: `EXPIRE`, `PERSIST`.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::GetDone;
use meridian_crdt::Renewal;
use meridian_service::{
    CallContext, Expiry, Outcome, Put, PutItem, RequestError, Touch, TouchOutcome,
};
use meridian_types::Millis;

use super::Writes;
use crate::api::data::serial::scope_of;
use crate::cluster::TableRef;
use crate::coordinate::{MaybeSession, read_level};
use crate::load::{Budget, Forwarded};

impl Writes {
    pub(crate) async fn touch(
        self: &Arc<Self>,
        context: &CallContext,
        touch: Touch,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let touched = if let Some(scope) = scope_of(touch.consistency) {
            Box::pin(self.serial.serial_touch(context, touch, scope)).await
        } else if self.cluster.table(&touch.table)?.is_typed() {
            Box::pin(self.typed_writes.touch_key(context, touch, forwarded, session)).await
        } else {
            self.renew(context, touch, forwarded, session).await
        };
        touched.map(Outcome::Touched)
    }

    /// Reads a row of an LWW or siblings table and sets the expiry of the values that it shows.
    async fn renew(
        self: &Arc<Self>,
        context: &CallContext,
        touch: Touch,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<TouchOutcome, RequestError> {
        let Touch { table: name, key, expiry, consistency } = touch;
        // An ANY write could be logged and applied after the values have been collected.
        let consistency = read_level(consistency);
        let (table, budget) = (self.cluster.table(&name)?, Budget::new(context, self.env.now()));
        let read = self.reads.get_row(context, &table, &key, consistency, true, session).await?;
        let until = match expiry {
            Expiry::At(at) => Some(at),
            Expiry::Never | Expiry::TableDefault | Expiry::Keep => None,
        };
        let now = self.env.wall();
        let count = read.row.visible(now).count();
        let merges = table.def.options.merge.is_some() && self.cluster.all_upgraded();
        if count > 1 && !merges {
            return Err(RequestError::Siblings { count });
        }
        let changed = read.row.renewed().live(now).any(|value| value.expires != until);
        if changed {
            let item = self.renewing(&table, key, &read, until, now);
            let put = Put { table: name, item, condition: None, consistency, with_context: false };
            self.put(&budget.left(self.env.now()), put, forwarded, session).await?;
        }
        Ok(TouchOutcome { existed: count > 0, changed })
    }

    /// The write that makes the live values of a row expire at `until`.
    fn renewing(
        &self,
        table: &TableRef,
        key: Bytes,
        GetDone { row, reader, .. }: &GetDone,
        until: Option<Millis>,
        now: Millis,
    ) -> PutItem {
        let renewal = Renewal::of(row, now, until).filter(|_| self.cluster.all_upgraded());
        let (value, expires, seen) = match &renewal {
            // A deadline in the past deletes, so that no concurrent renewal undoes it.
            _ if until.is_some_and(|at| at <= now) => (None, None, reader.as_ref()),
            Some((renewal, replaced)) => {
                (Some(renewal.to_bytes()), Some(Renewal::EXPIRES), Some(replaced))
            }
            // A node that is not upgraded would take a renewal for an expired value.
            None => (row.live(now).find_map(|it| it.value.clone()), until, reader.as_ref()),
        };
        let context = seen.map(|seen| self.resolver.seal(table, &key, seen));
        let expiry = expires.map_or(Expiry::Never, Expiry::At);
        PutItem { key, value, expiry, context, write_id: None }
    }
}
