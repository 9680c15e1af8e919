//! Changes the expiry of a key: `EXPIRE`, `PERSIST`.

use std::sync::Arc;

use meridian_crdt::{Context, Renewal, Row};
use meridian_service::{
    CallContext, Expiry, Outcome, Put, PutItem, Request, RequestError, Touch, TouchOutcome,
};
use meridian_store::{LocalWrite, WriteContext};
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
        if scope_of(touch.consistency).is_some() {
            let touch = Request::Touch(touch);
            return self.reads.serve_serial(context, touch, forwarded, session).await;
        }
        let touched = if self.cluster.table(&touch.table)?.is_typed() {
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
        let found = (&read.row, read.reader.unwrap_or_default());
        let upgraded = self.cluster.all_upgraded();
        let (outcome, write) = plan_touch(&table, found, expiry, self.env.wall(), upgraded)?;
        if let Some(LocalWrite { value, expires, context: WriteContext::Seen(seen), .. }) = write {
            let context = Some(self.resolver.seal(&table, &key, &seen));
            let expiry = expires.map_or(Expiry::Never, Expiry::At);
            let item = PutItem { key, value, expiry, context, write_id: None };
            let put = Put { table: name, item, condition: None, consistency, with_context: false };
            self.put(&budget.left(self.env.now()), put, forwarded, session).await?;
        }
        Ok(outcome)
    }
}

/// The outcome of a touch of `row`, and the write that sets the expiry of its live values.
/// `reader` is the context of the read.
pub(super) fn plan_touch(
    table: &TableRef,
    (row, reader): (&Row, Context),
    expiry: Expiry,
    now: Millis,
    all_upgraded: bool,
) -> Result<(TouchOutcome, Option<LocalWrite>), RequestError> {
    let until = match expiry {
        Expiry::At(at) => Some(at),
        Expiry::Never | Expiry::TableDefault | Expiry::Keep => None,
    };
    let count = row.visible(now).count();
    let merges = table.def.options.merge.is_some() && all_upgraded;
    if count > 1 && !merges {
        return Err(RequestError::Siblings { count });
    }
    let changed = row.renewed().live(now).any(|value| value.expires != until);
    let (value, expires, seen) = match Renewal::of(row, now, until).filter(|_| all_upgraded) {
        // A deadline in the past deletes, so that no concurrent renewal undoes it.
        _ if until.is_some_and(|at| at <= now) => (None, None, reader),
        Some((renewal, replaced)) => (Some(renewal.to_bytes()), Some(Renewal::EXPIRES), replaced),
        // A node that is not upgraded would take a renewal for an expired value.
        None => (row.live(now).find_map(|it| it.value.clone()), until, reader),
    };
    let write = LocalWrite { value, expires, context: WriteContext::Seen(seen), ..<_>::default() };
    Ok((TouchOutcome { existed: count > 0, changed }, changed.then_some(write)))
}
