//! Evaluates a precondition at the coordinator, while some node may speak protocol 6 and so cannot.
//!
//! It reads the key with a guard, checks the precondition, and writes only if the key is unchanged.
//! The guard is a watched version, or the causal context at a serial level.

use meridian_evaluator::context;
use meridian_service::{Condition, KeyVersion, RequestError};
use meridian_types::ConsistencyLevel;
use meridian_wire::replica::PRECONDITIONS;

use super::batch::RequestPath;
use super::order::scope_of;
use super::scope::Scope;
use crate::command::{Action, Command, Reply, ValueCommand, ValueReply, unexpected_reply};

impl RequestPath {
    pub(super) fn must_guard(&self, scope: Scope<'_>, put: &ValueCommand) -> bool {
        put.precondition.is_some()
            && !scope.is_forwarded()
            && !self.cluster.all_speak(PRECONDITIONS)
    }

    pub(super) async fn put_guarded(
        &self,
        scope: Scope<'_>,
        put: &ValueCommand,
    ) -> Result<ValueReply, RequestError> {
        let (replaces_all, mut put) = (put.replaces_all(), put.clone());
        let (precondition, is_serial) =
            (put.precondition.take().unwrap_or_default(), scope_of(put.level).is_some());
        if put.level == ConsistencyLevel::Any {
            put.level = ConsistencyLevel::One;
        }
        // Such a context is a guard too, and at least as old as the one that is read here.
        let has_own_guard =
            is_serial && put.context.is_some() || context::required(put.context.as_ref()).is_some();
        loop {
            let (found, version) = self.read_guard(scope, &put).await?;
            let (holds, exists) = (precondition.holds(&found.values), !found.values.is_empty());
            let refused = ValueReply { existed: Some(exists), ..ValueReply::default() };
            let mut write = put.clone();
            if !holds || !has_own_guard && (is_serial || replaces_all) {
                write.context = found.context;
            }
            // A retry finds its own value. Under a guard that cannot hold, only a replica that knows
            // the write ID reports it as applied.
            if !holds {
                let impossible = if exists { Condition::Absent } else { Condition::Present };
                write.condition = is_serial.then_some(impossible);
                if put.write_id.is_none() {
                    return Ok(refused);
                }
            }
            let version = version.map(|it| if holds { it } else { KeyVersion(!it.0) });
            match self.write_guarded(scope, write, version).await? {
                Some(done) => return Ok(ValueReply { existed: holds.then_some(exists), ..done }),
                None if !holds || is_serial && has_own_guard => return Ok(refused),
                None => {}
            }
        }
    }

    /// Reads the key, and below the serial levels its version.
    async fn read_guard(
        &self,
        scope: Scope<'_>,
        ValueCommand { table, key, level, .. }: &ValueCommand,
    ) -> Result<(ValueReply, Option<KeyVersion>), RequestError> {
        let mut get = ValueCommand::new(table.clone(), key.clone(), *level, Action::Get);
        get.with_context = true;
        if scope_of(*level).is_some() {
            return Ok((
                self.run_command(scope, &mut Command::Value(get)).await?.into_value()?,
                None,
            ));
        }
        let mut read = get.into_transaction();
        (read.read_only, read.with_versions) = (true, true);
        let mut outcome =
            self.run_command(scope, &mut Command::Program(read)).await?.into_program()?;
        let version = outcome.versions.pop().ok_or_else(unexpected_reply)?;
        Ok((Reply::Program(outcome).into_value()?, Some(version)))
    }

    /// Returns `None` if the key has changed.
    async fn write_guarded(
        &self,
        scope: Scope<'_>,
        write: ValueCommand,
        version: Option<KeyVersion>,
    ) -> Result<Option<ValueReply>, RequestError> {
        let Some(version) = version else {
            let done = self.run_command(scope, &mut Command::Value(write)).await?.into_value()?;
            return Ok(done.applied.then_some(done));
        };
        let (watched, mut write) = (vec![(write.key.clone(), version)], write.into_transaction());
        write.watched = watched;
        let outcome =
            self.run_command(scope, &mut Command::Program(write)).await?.into_program()?;
        outcome.results.is_some().then(|| Reply::Program(outcome).into_value()).transpose()
    }
}
