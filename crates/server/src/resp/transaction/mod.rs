//! `MULTI` and `EXEC`. On a typed table the commands become one transaction per slot (`slots`).
//! Other tables and the serial levels take a few combinations of plain writes (`plain`).

mod plain;
mod slots;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;

use super::action::Work;
use super::asking::Support;
use super::error::CommandError;
use super::execute::{Executor, Setting};
use super::reply::Reply;
use super::reply_budget::ReplyBudget;
use super::script::{self, ScriptWork};
use super::slow::Said;
use super::watch::Watches;
use crate::{DoorLimits, RespTransactions};

/// Commands or slots of one block that are in flight at the same time.
const AT_ONCE: usize = 64;

/// The least that a queued argument counts towards the size of its block.
const MIN_ARGUMENT_BYTES: usize = size_of::<Bytes>();

/// The commands that wait for their `EXEC`.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
    /// Whether a command was refused.
    is_broken: bool,
}

impl Transaction {
    /// Queues a command, if the block has room for it.
    pub(super) fn add(
        &mut self,
        words: Vec<Bytes>,
        limits: &DoorLimits,
    ) -> Result<(), CommandError> {
        let (most, most_bytes) = (limits.data.batch_keys, limits.request_bytes);
        // An empty argument takes memory too.
        let bytes = words.iter().map(|word| word.len().max(MIN_ARGUMENT_BYTES)).sum();
        self.bytes = self.bytes.saturating_add(bytes);
        if self.commands.len() < most && self.bytes <= most_bytes {
            self.commands.push(words);
            return Ok(());
        }
        self.fail();
        Err(CommandError::Refused(format!(
            "a transaction is limited to {most} commands and {most_bytes} bytes"
        )))
    }

    pub(super) fn fail(&mut self) {
        self.is_broken = true;
    }

    pub(super) fn into_commands(self) -> Result<Vec<Vec<Bytes>>, CommandError> {
        if self.is_broken { Err(CommandError::NoTransaction) } else { Ok(self.commands) }
    }
}

/// A command of a block that needs the service.
#[derive(Debug)]
pub(super) struct Queued {
    /// The position of its reply.
    pub(super) at: usize,
    pub(super) words: Vec<Bytes>,
    pub(super) work: Work,
}

impl Queued {
    /// Whether the command sends messages that belong to the block's writes.
    fn completes_commit(&self) -> bool {
        match &self.work {
            Work::Script(script) => matches!(**script, ScriptWork::Finished(_)),
            work => matches!(work, Work::Publish(_)),
        }
    }
}

/// A block that is ready to run.
#[derive(Debug)]
pub(super) struct Exec {
    pub(super) commands: Vec<Queued>,
    /// One for each command of the block. Those of [`Self::commands`] are placeholders.
    pub(super) replies: Vec<Reply>,
    pub(super) watched: Watches,
}

/// The result of trying to run commands atomically.
enum Attempt {
    /// The commands ran: the position and reply of each.
    Done(Vec<(usize, Reply)>),
    /// A watched key has changed, and nothing ran.
    Changed,
    /// The commands cannot run atomically, and nothing ran.
    Refused(CommandError),
}

impl Exec {
    pub(super) fn writes(&self) -> bool {
        self.commands.iter().any(|command| command.work.writes())
    }

    pub(super) fn each_key(&self, see: &mut dyn FnMut(&Bytes)) {
        self.commands.iter().for_each(|command| command.work.each_key(&mut *see));
        self.watched.iter().for_each(|watched| see(&watched.key));
    }

    pub(super) async fn run(
        self,
        executor: &Executor,
        setting: Setting<'_>,
    ) -> Result<Reply, CommandError> {
        let Self { mut commands, mut replies, watched } = self;
        script::prepare_block(executor, setting, &mut commands).await?;
        if commands.len() > 1 || !watched.is_empty() {
            let mut later = deferred(setting, &commands);
            let (_, atomic): (Vec<_>, Vec<_>) =
                commands.iter().partition(|it| later.contains(&it.at));
            let attempt = match setting.by.support(setting.place) {
                Support::Programs => Box::pin(slots::run(setting, &atomic, &watched)).await?,
                _ => Box::pin(plain::run(setting, &atomic, &watched)).await?,
            };
            let may_pipeline = watched.is_empty()
                && executor.front.options.resp_transactions == RespTransactions::Pipelined;
            match attempt {
                Attempt::Done(done) => {
                    done.into_iter().for_each(|(at, reply)| replies[at] = reply);
                    for command in &mut commands {
                        // A script's messages are sent in order with those of `PUBLISH`.
                        let output = &replies[command.at];
                        if script::take_output(command, output)? {
                            later.insert(command.at);
                        }
                    }
                    commands.retain(|command| later.contains(&command.at));
                }
                Attempt::Changed => return Ok(Reply::NullArray),
                Attempt::Refused(_) if may_pipeline => {}
                Attempt::Refused(error) => return Err(error),
            }
        }
        for (at, reply) in one_by_one(executor, setting, commands).await {
            replies[at] = reply;
        }
        Ok(Reply::Array(replies))
    }
}

/// The positions of the commands that no transaction can run, but that give the same reply after
/// the block's writes as at their own position.
fn deferred(setting: Setting<'_>, commands: &[Queued]) -> BTreeSet<usize> {
    let writers = || commands.iter().filter(|command| command.work.writes());
    let written: BTreeSet<_> = writers().flat_map(|command| command.work.keys()).collect();
    let last_write = writers().map(|command| command.at).max();
    let can_wait = |command: &&Queued| match (&command.work, command.work.keys()) {
        (Work::Info(_) | Work::Publish(_) | Work::Wait(_), _) => true,
        (Work::Script(script), _) => matches!(**script, ScriptWork::Finished(_)),
        (work, _) if work.writes() => false,
        (_, keys) if keys.is_empty() => last_write < Some(command.at),
        (_, keys) => {
            !slots::can_run(setting, command) && keys.iter().all(|key| !written.contains(key))
        }
    };
    commands.iter().filter(can_wait).map(|command| command.at).collect()
}

/// Runs commands without atomicity. Those on different keys overlap. Once the replies exceed their
/// limit, further commands fail without running.
async fn one_by_one(
    executor: &Executor,
    setting: Setting<'_>,
    commands: Vec<Queued>,
) -> Vec<(usize, Reply)> {
    let mut replies = Vec::with_capacity(commands.len());
    let mut commands = commands.into_iter().peekable();
    let mut budget = ReplyBudget::default();
    while let Some(first) = commands.next() {
        if let Err(full) = budget.check()
            && !first.completes_commit()
        {
            replies.push((first.at, CommandError::from(full).into()));
            continue;
        }
        let mut used: BTreeSet<_> = first.work.keys().into_iter().collect();
        let mut group = vec![first];
        // A command without keys runs alone.
        while !used.is_empty()
            && group.len() < AT_ONCE
            && let Some(next) = commands.next_if(|next| {
                let keys = next.work.keys();
                !keys.is_empty() && keys.iter().all(|key| !used.contains(key))
            })
        {
            used.extend(next.work.keys());
            group.push(next);
        }
        let positions: Vec<_> =
            group.iter().map(|it| (it.at, it.work.writes() || it.completes_commit())).collect();
        let run = |it: Queued| executor.alone(setting, it.work, Said::Words(it.words));
        let runs: Vec<_> = group.into_iter().map(run).collect();
        for ((at, has_effect), reply) in positions.into_iter().zip(join_all(runs).await) {
            let reply = match budget.check() {
                Err(full) if !has_effect => CommandError::from(full).into(),
                _ => reply,
            };
            budget.count(&reply);
            replies.push((at, reply));
        }
    }
    replies
}
