//! Resolves a conflict with an ordinary write.
//!
//! The write has the context of the listed versions, so on a table with siblings any other write
//! survives. On an LWW table it also has the condition that the key still holds the listed value.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::discards::Discards;
use meridian_crdt::typed::items;
use meridian_crdt::{DotSet, Entry};
use meridian_evaluator::later_deadline;
use meridian_service::{
    CallContext, Expiry, Outcome, ReadValue, RequestError, Results, TransactionOutcome,
    ValueVersion,
};
use meridian_types::{ConsistencyLevel, Millis};
use meridian_wire::client::{DataOperation, Defaults};
use meridian_wire::operations::{ResolveConflictRequest, ResolveConflictResponse};
use meridian_wire::records::from_base64;
use meridian_wire::v1::{self, item_write};

use super::conflict::{Found, HASH_BYTES, name_of};
use super::nodes::Wanted;
use super::{Call, Conflicts};
use crate::api::adapter::transact;
use crate::command::{Action, Command, ValueCommand};
use crate::env::invalid;
use crate::net::operation_failed;
use crate::read::name_sibling;
use crate::write::{Batch, Origin};

/// How often the conditional write of an unchanged key is tried.
const MAX_ATTEMPTS: usize = 4;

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
        let found = found.filter(|it| it.id == request.id).ok_or_else(changed)?;
        let keep = kept_numbers(request, &found)?;
        let choice = self.choose(&call, &found, &keep).await?;
        let response = ResolveConflictResponse { written: !call.is_lww || keep != [1] };
        match found.sort_key.clone() {
            _ if !response.written => {}
            None => Box::pin(self.write_key(&call, &found, choice, seen)).await?,
            Some(sort_key) => {
                let write = item_write(sort_key, choice, seen);
                Box::pin(self.write_item(&call, &found, write)).await?;
            }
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
        if let [only] = kept[..] {
            return Ok((only.and_then(|it| it.value.clone()), expires));
        }
        let Some(merge) = &call.table.def.options.merge else {
            return Err(invalid("keep", "a table without a merge function keeps one version"));
        };
        let siblings = found.siblings.iter().filter(|(name, _)| keep.contains(&name.number));
        let (names, values): (Vec<_>, Vec<_>) = siblings.cloned().unzip();
        let merged = self.merger.merge(&merge.function, values);
        let merged = self.merger.within(&call.table.def, call.budget.deadline(), merged).await?;
        let merged = merged.map_err(|fault| {
            invalid("keep", format!("these versions do not merge: {}", name_sibling(fault, &names)))
        })?;
        Ok((Some(merged), expires))
    }

    async fn write_key(
        &self,
        call: &Call,
        found: &Found,
        (value, expires): Choice,
        seen: Bytes,
    ) -> Result<(), RequestError> {
        let Call { table, budget, .. } = call;
        let level = if table.is_write_behind() { ConsistencyLevel::Any } else { call.level };
        let command =
            |action| ValueCommand::new(table.def.name.clone(), found.key.clone(), level, action);
        let action = Action::write(value, expires.map_or(Expiry::Never, Expiry::At));
        let write = ValueCommand { context: Some(seen), ..command(action) };
        // Write-behind takes no condition. A write at ANY reads nothing, so its context is exact.
        if !call.is_lww || table.is_write_behind() {
            let mut batch = Batch::new(Origin::CLIENT);
            batch.commands.push(Command::Value(write));
            let left = budget.left(self.env.now());
            return self.path.run(left, &mut batch).await?.take_only().map(drop);
        }
        let run =
            |it| Box::pin(transact(&self.path, budget.left(self.env.now()), it, Origin::CLIENT));
        // The guard also fails if only the leading replica has changed.
        for _ in 0..MAX_ATTEMPTS {
            let mut read = command(Action::Get).into_transaction();
            (read.read_only, read.with_versions) = (true, true);
            let TransactionOutcome { results, versions, .. } = run(read).await?;
            let (Some(Results::Outcomes(outcomes)), [version]) = (results, &versions[..]) else {
                return Err(operation_failed("the leading replica sent no version".into(), false));
            };
            let listed = name_of(found.current());
            if !matches!(&outcomes[..], [Outcome::Got(got)] if got.values.first().map(ReadValue::version) == listed)
            {
                break;
            }
            let mut guarded = write.clone().into_transaction();
            guarded.watched = vec![(found.key.clone(), *version)];
            if run(guarded).await?.results.is_some() {
                return Ok(());
            }
        }
        Err(changed())
    }

    async fn write_item(
        &self,
        call: &Call,
        found: &Found,
        mut write: v1::ItemWrite,
    ) -> Result<(), RequestError> {
        match found.current() {
            _ if !call.is_lww => {}
            Some(it) => {
                write.if_version = Some(format!("{:016x}", items::version([it].into_iter())))
            }
            None => write.set_condition(v1::Condition::Absent),
        }
        let request = v1::WriteItemsRequest {
            table: call.table.def.name.to_string(),
            partition: found.key.clone(),
            writes: vec![write],
            ..Default::default()
        };
        let defaults = Defaults { consistency: call.level, page_rows: 1, now: self.env.wall() };
        let left = call.budget.left(self.env.now());
        let reply = self.items.write(left, request.to_call(&defaults, None)?, request).await?;
        let done = v1::WriteItemsRequest::response_of(reply.response)?;
        done.applied.then_some(()).ok_or_else(changed)
    }
}

fn item_write(sort_key: Bytes, (value, expires): Choice, seen: Bytes) -> v1::ItemWrite {
    let mut write = v1::ItemWrite::default();
    let (kind, millis) =
        expires.map_or((v1::expiry::Kind::Never, 0), |at| (v1::expiry::Kind::At, at.0));
    write.expiry = value.is_some().then(|| v1::Expiry { kind: kind.into(), millis });
    write.action = Some(value.map_or(item_write::Action::Delete(true), item_write::Action::Put));
    (write.sort_key, write.context) = (sort_key, Some(seen));
    write
}

/// The numbers of the versions that a request keeps.
fn kept_numbers(request: ResolveConflictRequest, found: &Found) -> Result<Vec<u32>, RequestError> {
    if request.keep_names.is_empty() {
        return Ok(request.keep);
    }
    if !request.keep.is_empty() || request.keep_names.len() > found.versions.len() {
        return Err(invalid("keep", "give either numbers or names, each once"));
    }
    let names = found.versions.iter().map(|it| name_of(it.as_ref()));
    let names = Vec::from_iter(names.zip(1..));
    let number = |text: &String| {
        let wanted = Some(text.parse::<ValueVersion>()?);
        let named = names.iter().find(|(name, _)| *name == wanted).map(|(_, number)| *number);
        named.ok_or_else(|| invalid("keep", format!("the conflict has no version named {text}")))
    };
    request.keep_names.iter().map(number).collect()
}

fn changed() -> RequestError {
    invalid("id", "the conflict has changed or is resolved; list the conflicts again")
}

fn row_name(call: &Call, id: &str) -> Option<Bytes> {
    let name = from_base64(id).filter(|id| id.len() > HASH_BYTES)?.slice(HASH_BYTES..);
    call.is_row_name(&name).then_some(name)
}
