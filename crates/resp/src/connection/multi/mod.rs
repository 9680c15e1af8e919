//! `EXEC`. On a typed table the commands become one transaction per slot (`slots`). Other tables
//! and the serial levels take a few combinations of plain writes (`plain`).

pub(super) mod plain;
mod slots;

use std::collections::BTreeSet;

use meridian_front::validate::check_keys;
use meridian_front::{Front, RespTransactions};
use meridian_service::MultiGet;

use crate::codec::args::RawCommand;
use crate::codec::budget::ReplyBudget;
use crate::commands::db::window::Window;
use crate::commands::db::{Backend, Support};
use crate::commands::prelude::*;
use crate::commands::scripts::call::ScriptOutput;
use crate::commands::spec::Spec;
use crate::commands::transactions::Watches;

/// The most commands of a block that run at the same time.
const AT_ONCE: usize = 64;

/// A command of a block that needs the service.
pub(crate) struct Queued {
    /// The position of its reply.
    pub(crate) at: usize,
    pub(crate) words: Vec<Bytes>,
    pub(crate) plan: Plan,
}

/// The result of trying to run commands atomically.
pub(crate) enum Attempt {
    /// The commands ran: the position and reply of each.
    Done(Vec<(usize, Reply)>),
    /// A watched key has changed, and nothing ran.
    Changed,
    /// The commands cannot run atomically, and nothing ran.
    Refused(CommandError),
}

/// Ends the open block. Its commands are parsed only now: as in Redis, an invalid argument fails
/// its own command and no other, and a TTL counts from `EXEC`.
pub(crate) fn parse_block(front: &Front, cx: &mut Ctx<'_>) -> Parsed {
    let watched = std::mem::take(&mut cx.session.watched);
    let block = cx.session.block.take().unwrap_or_default().into_commands()?;
    let (mut specs, mut commands, mut replies) = (Vec::new(), Vec::new(), Vec::new());
    let mut budget = ReplyBudget::default();
    for (at, words) in block.into_iter().enumerate() {
        let args = Args::Words(&words);
        let spec = Spec::find(args)?;
        spec.authorize(front, cx.shared, cx.session, args)?;
        specs.push(spec);
        replies.push(match spec.parse(cx, args) {
            Ok(Action::Run(plan)) => {
                // A later `WAIT` of this block counts its writes.
                if plan.writes() {
                    cx.session.written.note(&cx.session.table, cx.session.level);
                }
                commands.push(Queued { at, words, plan });
                Reply::Null
            }
            Ok(Action::Reply(reply)) => budget.admit(reply)?,
            Ok(_) => return Err(CommandError::ExecAbort),
            Err(error) => error.into(),
        });
    }
    if commands.is_empty() && watched.is_empty() {
        return Reply::Array(replies).into();
    }
    let keys = commands.iter().flat_map(|command| command.plan.keys());
    let keys = keys.chain(watched.iter().map(|it| it.key.clone())).collect();
    let flags = Flags::EXCLUSIVE | Flags::WRITE.when(commands.iter().any(|it| it.plan.writes()));
    Plan::on_keys(keys, flags, async move |db, _| {
        // `EXEC` may have waited for earlier commands.
        for spec in specs {
            db.caller()?.authorize(spec.permission(db.shared, db.table))?;
        }
        execute(db, prepare(db, commands).await?, replies, &watched).await
    })
    .into()
}

/// Prepares the scripting commands. An error discards the block: unlike in Redis, a client cannot
/// be sure that a script is loaded, so `NOSCRIPT` must not apply half of a block.
async fn prepare(db: Db<'_>, commands: Vec<Queued>) -> Result<Vec<Queued>> {
    let mut prepared = Vec::with_capacity(commands.len());
    for Queued { at, mut words, plan } in commands {
        let plan = match plan.body {
            Body::Script(mut script) => match script.prepare(db).await? {
                Some(output) => output.into_plan(),
                None => {
                    words = script.call.encode();
                    script.into_plan()
                }
            },
            _ if plan.has(Flags::BEFORE_BLOCK) => {
                ScriptOutput::of(plan.evaluate(db).await?).into_plan()
            }
            _ => plan,
        };
        prepared.push(Queued { at, words, plan });
    }
    Ok(prepared)
}

/// Runs the commands, and puts their replies in place of the placeholders in `replies`.
async fn execute(
    db: Db<'_>,
    mut commands: Vec<Queued>,
    mut replies: Vec<Reply>,
    watched: &Watches,
) -> Replied {
    if !watched.is_empty()
        || commands.len() > 1
        || commands.iter().any(|it| takes_steps(db, &it.plan))
    {
        let (attempt, mut later) = atomically(db, &commands, watched).await?;
        let may_pipeline = match &commands[..] {
            _ if !watched.is_empty() => false,
            [only] => !takes_steps(db, &only.plan),
            _ => db.shared.options.resp_transactions == RespTransactions::Pipelined,
        };
        match attempt {
            Attempt::Done(done) => {
                done.into_iter().for_each(|(at, reply)| replies[at] = reply);
                for Queued { at, plan, .. } in &mut commands {
                    if let (Body::Script(_), Reply::Encoded(output)) = (&plan.body, &replies[*at]) {
                        *plan = ScriptOutput::committed(output.clone())?.into_plan();
                        later.insert(*at);
                    }
                }
                commands.retain(|command| later.contains(&command.at));
            }
            Attempt::Changed => return Ok(Reply::NullArray),
            Attempt::Refused(_) if may_pipeline => {}
            Attempt::Refused(error) => return Err(error),
        }
    }
    one_by_one(db, commands, &mut replies).await?;
    Ok(Reply::Array(replies))
}

/// Whether a command by itself reads or writes its keys at different moments, where a transaction
/// could use one. Only a typed table has transactions that read. The serial levels have none of
/// several keys, so they refuse such a write.
pub(crate) fn takes_steps(db: Db<'_>, plan: &Plan) -> bool {
    let mut count = usize::from(plan.has(Flags::OTHER_KEYS));
    plan.each_key(|_| count += 1);
    if count < 2 || plan.has(Flags::EXCLUSIVE | Flags::BUNDLE) {
        return false;
    }
    let is_split = plan.has(Flags::PER_KEY) || matches!(plan.as_request(), Some(Request::Batch(_)));
    let is_read = !plan.writes() && !matches!(plan.body, Body::Script(_));
    match db.support() {
        // The service refuses it.
        _ if is_read && db.level == ConsistencyLevel::Any => false,
        Support::Programs if is_read && plan.has(Flags::OTHER_KEYS) => true,
        Support::Programs => (is_read || is_split) && !db.is_one_slot(&plan.keys()),
        Support::Versions | Support::Serial => is_split && plan.writes(),
        Support::Requests => false,
    }
}

/// Runs a command that [takes steps](takes_steps) as a block of its own.
pub(crate) async fn run_as_block(db: Db<'_>, plan: Plan, raw: &RawCommand) -> Replied {
    check_keys(db.limits(), &plan.keys())?;
    if let Some(Request::MultiGet(get)) = plan.as_request()
        && let Some(values) = read_unchanged(db, get).await?
    {
        let Body::Request(_, reply) = plan.body else {
            return Err(CommandError::UnexpectedOutcome);
        };
        return reply(Ok(values));
    }
    let command = Queued { at: 0, words: raw.to_words(), plan };
    match atomically(db, &[command], &Watches::default()).await?.0 {
        Attempt::Done(mut done) => Ok(done.pop().ok_or(CommandError::UnexpectedOutcome)?.1),
        Attempt::Refused(CommandError::Discarded(why)) => Err(refused(why)),
        Attempt::Refused(error) => Err(error),
        Attempt::Changed => Err(CommandError::UnexpectedOutcome),
    }
}

/// Reads keys twice, which costs far less than holding their slots. If each has the same write both
/// times, they all had it between the reads. A missing key may have existed there, unnoticed.
async fn read_unchanged(db: Db<'_>, get: &MultiGet) -> Result<Option<Outcome>> {
    let first = db.get_many(get.clone()).await?;
    let Outcome::MultiGot(results) = &first else { return Ok(None) };
    let all_exist = results.iter().all(|it| it.as_ref().is_ok_and(|got| !got.values.is_empty()));
    Ok((all_exist && db.get_many(get.clone()).await? == first).then_some(first))
}

/// Runs what a transaction can, and returns the positions of the other commands too.
async fn atomically(
    db: Db<'_>,
    commands: &[Queued],
    watched: &Watches,
) -> Result<(Attempt, BTreeSet<usize>)> {
    let later = deferred(db, commands);
    let atomic: Vec<_> = commands.iter().filter(|it| !later.contains(&it.at)).collect();
    let attempt = match db.support() {
        Support::Programs => Box::pin(slots::run(db, &atomic, watched)).await?,
        _ => Box::pin(plain::run(db, &atomic, watched)).await?,
    };
    Ok((attempt, later))
}

/// The positions of the commands that no transaction can run, but that give the same reply after
/// the block's writes as at their own position.
fn deferred(db: Db<'_>, commands: &[Queued]) -> BTreeSet<usize> {
    let writers = || commands.iter().filter(|command| command.plan.writes());
    let written: BTreeSet<_> = writers().flat_map(|command| command.plan.keys()).collect();
    let last_write = writers().map(|command| command.at).max();
    let can_wait = |command: &&Queued| match (&command.plan, command.plan.keys()) {
        (plan, _) if plan.has(Flags::AFTER_BLOCK) => true,
        (Plan { body: Body::Script(_), .. }, _) => false,
        (plan, _) if plan.writes() => false,
        (_, keys) if keys.is_empty() => last_write < Some(command.at),
        (_, keys) => {
            db.support() != Support::Programs
                && !slots::can_run(db, command)
                && keys.iter().all(|key| !written.contains(key))
        }
    };
    commands.iter().filter(can_wait).map(|command| command.at).collect()
}

/// Runs commands without atomicity. Those on different keys overlap. Once the replies exceed their
/// limit, further commands fail without running.
async fn one_by_one(
    db: Db<'_>,
    commands: Vec<Queued>,
    replies: &mut [Reply],
) -> Result<(), RequestError> {
    let caller = db.caller()?;
    let mut commands = commands.into_iter().peekable();
    let mut budget = ReplyBudget::default();
    while let Some(first) = commands.next() {
        if let Err(full) = budget.check()
            && !first.plan.has(Flags::PUBLISHES)
        {
            replies[first.at] = CommandError::from(full).into();
            continue;
        }
        let mut used: BTreeSet<_> = first.plan.keys().into_iter().collect();
        let mut group = vec![first];
        // A command without keys runs alone.
        while !used.is_empty()
            && group.len() < AT_ONCE
            && let Some(next) = commands.next_if(|next| {
                let keys = next.plan.keys();
                !keys.is_empty() && keys.iter().all(|key| !used.contains(key))
            })
        {
            used.extend(next.plan.keys());
            group.push(next);
        }
        let run = |Queued { at, words, plan }| async move {
            let is_read = !plan.has(Flags::WRITE | Flags::PUBLISHES);
            let caller = caller.for_next_command();
            let db = Db { backend: Backend::Service(&caller), ..db };
            let (level, raw) = (db.level, RawCommand::Words(words));
            let replied = match takes_steps(db, &plan) {
                true => Box::pin(run_as_block(db, plan, &raw)).await,
                false => Box::pin(plan.run(db, &raw)).await,
            };
            (at, is_read, caller.finish(level, replied))
        };
        let limits = &db.limits().data;
        let mut runs =
            Window::new(group.into_iter().map(|it| (it.plan.max_reply_bytes(limits), run(it))));
        while let Some((at, is_read, reply)) = runs.next().await {
            replies[at] = match budget.check() {
                Err(full) if is_read => CommandError::from(full).into(),
                _ => reply,
            };
            budget.count(&replies[at]);
        }
    }
    Ok(())
}
