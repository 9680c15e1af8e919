//! Resolves a conflict with an ordinary write.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::discards::Discards;
use meridian_crdt::{DotSet, Entry};
use meridian_evaluator::later_deadline;
use meridian_service::{CallContext, Expiry, RequestError};
use meridian_types::{ConsistencyLevel, Millis};
use meridian_wire::client::{DataOperation, Defaults};
use meridian_wire::operations::{ResolveConflictRequest, ResolveConflictResponse};
use meridian_wire::records::from_base64;
use meridian_wire::v1::{self, item_write};

use super::conflict::{Found, HASH_BYTES, in_dot_order};
use super::nodes::Wanted;
use super::{Call, Conflicts, invalid};
use crate::api::data::{Action, Batch, Command, Origin, ValueCommand};

/// A value, or `None` for a delete, and its deadline.
type Choice = (Option<Bytes>, Option<Millis>);

impl Conflicts {
    pub(crate) async fn resolve(
        self: Arc<Self>,
        context: CallContext,
        request: ResolveConflictRequest,
    ) -> Result<ResolveConflictResponse, RequestError> {
        let call = self.admit(&context, &request.table, &request.consistency)?;
        let name = row_name(&call, &request.id);
        let name = name.ok_or_else(|| invalid("id", "it is not the id of a listed conflict"))?;
        let mut discarded = Discards::default();
        if call.is_lww {
            let mut rows = self.gather(&call, Wanted::Row(&name, &DotSet::default())).await?.rows;
            discarded = rows.pop().unwrap_or_default().1;
        }
        let left = call.budget.left(self.env.now());
        let (row, seen) = self.scans.read_unmerged((&left, call.level), &call.table, &name).await?;
        let found = self.examine(&call, (&name, &row), &discarded).await?;
        let changed = "the conflict has changed or is resolved; list the conflicts again";
        let found = found.filter(|it| it.id == request.id).ok_or_else(|| invalid("id", changed))?;
        let choice = self.choose(&call, &found, &request.keep).await?;
        let mut response = ResolveConflictResponse::default();
        response.written = !call.is_lww || request.keep != [1];
        if response.written {
            Box::pin(self.write(&call, found, choice, seen)).await?;
        }
        if call.is_lww {
            let dots: DotSet = discarded.unresolved().map(|it| it.dot).collect();
            self.gather(&call, Wanted::Row(&name, &dots)).await?;
        }
        Ok(response)
    }

    async fn choose(
        &self,
        call: &Call,
        found: &Found,
        keep: &[u32],
    ) -> Result<Choice, RequestError> {
        let numbered = (1..).zip(&found.versions).filter(|(number, _)| keep.contains(number));
        let kept: Vec<Option<&Entry>> = numbered.map(|(_, it)| it.as_ref()).collect();
        if kept.is_empty() || kept.len() != keep.len() {
            return Err(invalid(
                "keep",
                format!("name versions from 1 to {}, each once", found.versions.len()),
            ));
        }
        let expires = kept.iter().flatten().map(|it| it.expires).reduce(later_deadline).flatten();
        let mut values = in_dot_order(kept.into_iter().flatten());
        if keep.len() == 1 {
            return Ok((values.pop(), expires));
        }
        let Some(merge) = &call.table.def.options.merge else {
            return Err(invalid("keep", "a table without a merge function keeps one version"));
        };
        let merged = self.merger.merge(&merge.function, values).await;
        let merged =
            merged.map_err(|why| invalid("keep", format!("these versions do not merge: {why}")))?;
        Ok((Some(merged), expires))
    }

    async fn write(
        &self,
        Call { table, level, budget, .. }: &Call,
        Found { key, sort_key, .. }: Found,
        (value, expires): Choice,
        seen: Bytes,
    ) -> Result<(), RequestError> {
        let (name, left) = (table.def.name.clone(), budget.left(self.env.now()));
        let Some(sort_key) = sort_key else {
            let level = if table.is_write_behind() { ConsistencyLevel::Any } else { *level };
            let action = Action::write(value, expires.map_or(Expiry::Never, Expiry::At));
            let command =
                ValueCommand { context: Some(seen), ..ValueCommand::new(name, key, level, action) };
            let mut batch = Batch::new(Origin::CLIENT);
            batch.commands.push(Command::Value(command));
            return self.path.run(left, &mut batch).await?.take_only().map(drop);
        };
        let (mut request, mut write) = (v1::WriteItemsRequest::default(), v1::ItemWrite::default());
        let (kind, millis) =
            expires.map_or((v1::expiry::Kind::Never, 0), |at| (v1::expiry::Kind::At, at.0));
        write.expiry = value.is_some().then(|| v1::Expiry { kind: kind.into(), millis });
        write.action =
            Some(value.map_or(item_write::Action::Delete(true), item_write::Action::Put));
        (write.sort_key, write.context) = (sort_key, Some(seen));
        (request.table, request.partition, request.writes) = (name.to_string(), key, vec![write]);
        let defaults = Defaults { consistency: *level, page_rows: 1, now: self.env.wall() };
        self.items.write(left, request.to_call(&defaults, None)?).await.map(drop)
    }
}

fn row_name(call: &Call, id: &str) -> Option<Bytes> {
    let name = from_base64(id).filter(|id| id.len() > HASH_BYTES)?.slice(HASH_BYTES..);
    call.is_row_name(&name).then_some(name)
}
