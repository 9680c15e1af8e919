//! Lists the keys and items that the rollback of a merge function does not restore.

use bytes::Bytes;
use meridian_crdt::rollback::RolledBack;
use meridian_crdt::typed::items::{Deleted, Position};
use meridian_crdt::{DotSet, Row};
use meridian_service::RequestError;
use meridian_types::{ModuleId, RowName};
use meridian_wire::operations::{Conflict, ConflictVersion};
use meridian_wire::records::to_base64;

use super::{Call, Conflicts};
use crate::env::invalid;
use crate::net::operation_failed;
use crate::read::key_and_sort_key;

const FIELD: &str = "unrestored_modules";

impl Conflicts {
    /// The versions of the table's merge function that a request names, if it names any.
    pub(super) fn rolled_back(
        &self,
        call: &Call,
        ids: &[String],
    ) -> Result<Option<RolledBack>, RequestError> {
        let (table, catalog) = (&call.table.def, self.store.catalog());
        let function = table.options.merge.as_ref().and_then(|it| catalog.function(&it.function));
        let version = |id: &String| {
            let module: ModuleId = id.parse().map_err(|why| invalid(FIELD, why))?;
            let period = function.and_then(|it| it.active_period(module)).ok_or_else(|| {
                let why = format!("no merge function of {} has the module {module}", table.name);
                invalid(FIELD, why)
            })?;
            Ok(RolledBack::new(module, period))
        };
        let versions: Result<Vec<_>, RequestError> = ids.iter().map(version).collect();
        let Some(mut all) = versions?.into_iter().reduce(RolledBack::and) else { return Ok(None) };
        all.imported = catalog.table_settings(&table.name).imported();
        Ok(Some(all))
    }

    pub(super) async fn unrestored(
        &self,
        call: &Call,
        version: &RolledBack,
        (name, row): (&Bytes, &Row),
    ) -> Result<Option<Conflict>, RequestError> {
        let Some((key, sort_key)) = key_and_sort_key(&call.table, name) else { return Ok(None) };
        let mut found = version.unrestored(row, &DotSet::default(), self.env.wall());
        // Range tombstones take another read, so only an item that would be listed asks for them.
        if let Some(sort_key) = sort_key.as_ref().filter(|_| found.is_some()) {
            let deleted = self.range_tombstones(call, &key).await?.at(sort_key);
            found = version.unrestored(row, &deleted, self.env.wall());
        }
        Ok(found.map(|(reason, entry)| {
            let (mut conflict, mut value) = (Conflict::default(), ConflictVersion::default());
            (value.number, value.written_ms) = (1, Some(entry.stamp.millis().0));
            [value.datacenter, value.node] = self.origin_of(entry.dot.actor.node);
            (conflict.kind, conflict.versions) = (reason.name().to_owned(), vec![value]);
            conflict.key_base64 = to_base64(&key);
            conflict.sort_key_base64 = sort_key.map(|it| to_base64(&it));
            conflict
        }))
    }

    async fn range_tombstones(&self, call: &Call, key: &[u8]) -> Result<Deleted, RequestError> {
        let name = RowName::join(key, &Position::Deleted.encoded());
        let left = call.budget.left(self.env.now());
        let (row, _) = self.scans.read_unmerged((&left, call.level), &call.table, &name).await?;
        Deleted::of(&row)
            .map_err(|why| operation_failed(format!("cannot decode an item: {why}"), false))
    }
}
