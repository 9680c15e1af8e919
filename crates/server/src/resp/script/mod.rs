//! Lua scripts, on the node that the client is connected to.
//!
//! This node finds the script's text and sends it in a transaction to the leading replica, where
//! `host` runs it. The messages that the script publishes come back with its reply, and this node
//! sends them after the commit.

mod cache;
mod call;
mod host;

use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_script::Source;
use meridian_service::RequestError;

pub(super) use cache::{CHANNEL, PeerMessages, ScriptCache};
pub(super) use call::{Call, Output, Writes};
pub(super) use host::ScriptHost;

use super::action::Work;
use super::asking::Support;
use super::error::CommandError;
use super::execute::{Executor, Setting};
use super::program::{self, Job, Writer};
use super::reply::Reply;
use super::transaction::Queued;

/// The `what` of an invalid argument whose `why` is a complete error line.
pub(super) const ERROR_LINE: &str = "script";

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot. A script can use \
     only one hash slot; give its keys the same hash tag, as in {user1}:a and {user1}:b";

/// After a script that took this long, its connection pauses, so that other tasks get the thread.
const LONG_SCRIPT: Duration = Duration::from_millis(20);

/// An error that ends a script, and the `MULTI` block around it, without effect.
fn abort(line: impl Into<String>) -> RequestError {
    RequestError::InvalidArgument { what: ERROR_LINE, why: line.into() }
}

/// A scripting command.
#[derive(Debug)]
pub(super) enum ScriptWork {
    /// `EVAL`.
    Text(Call),
    /// `EVALSHA`: the call's text is still a digest.
    Digest(Call),
    /// `SCRIPT LOAD`.
    Load(Bytes),
    /// `SCRIPT EXISTS`.
    Exists(Vec<Bytes>),
    /// `SCRIPT FLUSH`.
    Flush,
    /// A call that is checked and has a slot.
    Ready(Call),
    /// A command whose messages and reply remain to be sent.
    Finished(Output),
}

impl ScriptWork {
    const fn call(&self) -> Option<&Call> {
        match self {
            Self::Text(call) | Self::Digest(call) | Self::Ready(call) => Some(call),
            _ => None,
        }
    }

    pub(super) fn writes(&self) -> bool {
        self.call().is_some_and(|call| call.writes == Writes::Allowed)
    }

    pub(super) fn each_key(&self, see: impl FnMut(&Bytes)) {
        self.call().into_iter().flat_map(Call::slot_keys).for_each(see);
    }

    /// Runs the command by itself.
    pub(super) async fn run(
        self,
        executor: &Executor,
        setting: Setting<'_>,
    ) -> Result<Reply, CommandError> {
        let output = match self.prepare(executor, setting).await? {
            Self::Ready(call) => fairly(transact(setting, &call)).await?,
            Self::Finished(output) => output,
            _ => return Err(CommandError::OtherOutcome),
        };
        output.publications.iter().for_each(|said| _ = executor.publish(said));
        Ok(output.reply)
    }

    /// Does everything that needs no slot. The result is [`Self::Ready`] or [`Self::Finished`].
    async fn prepare(
        self,
        executor: &Executor,
        setting: Setting<'_>,
    ) -> Result<Self, CommandError> {
        let Executor { front, scripts, .. } = executor;
        let finished = |reply| Ok(Self::Finished(Output { reply, publications: Vec::new() }));
        let call = match self {
            Self::Ready(_) | Self::Finished(_) => return Ok(self),
            Self::Text(call) => match scripts.add(&call.text) {
                Ok(_) => call,
                Err(line) => return finished(Reply::Error(line)),
            },
            Self::Digest(call) => {
                let text = scripts.find(front, &call.text).await.ok_or_else(|| abort(NO_SCRIPT))?;
                Call { text, ..call }
            }
            Self::Load(text) => {
                let digest = scripts.load(front, &text).map(|digest| digest.to_string());
                return finished(digest.map_or_else(Reply::Error, Reply::Text));
            }
            Self::Exists(digests) => {
                let exists = |digest: &Bytes| Reply::Integer(scripts.has(digest).into());
                return finished(Reply::Array(digests.iter().map(exists).collect()));
            }
            Self::Flush => {
                scripts.flush(front);
                return finished(Reply::OK);
            }
        };
        fairly(async { place(executor, setting, call) }).await
    }
}

/// Lets other tasks run after work that may not have waited for anything.
async fn fairly<T>(work: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let result = work.await;
    if began.elapsed() >= LONG_SCRIPT {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tokio::task::coop::consume_budget().await;
    result
}

/// Finds the slot of a call. A script that declares no key runs here, up to its first use of one.
fn place(
    executor: &Executor,
    Setting { by, place, protocol }: Setting<'_>,
    mut call: Call,
) -> Result<ScriptWork, CommandError> {
    if Source::parse(&call.text).map_err(abort)?.no_writes() {
        call.writes = Writes::ReadOnlyScript;
    }
    if call.slot_keys().next().is_none() {
        let interpreter = &executor.interpreter;
        let ran = interpreter.without_slot(&place.table, (protocol, by.seed()), by.now(), &call)?;
        match Output::decode(ran)? {
            Ok(output) => return Ok(ScriptWork::Finished(output)),
            Err(key) => call.first_used = key,
        }
    }
    let first = call.slot_keys().next().ok_or(CommandError::OtherOutcome)?.clone();
    let slot = by.slot_of(&first);
    if call.slot_keys().any(|key| by.slot_of(key) != slot) {
        return Err(abort(CROSS_SLOT).into());
    }
    if matches!(by.support(place), Support::Versions | Support::Serial) {
        let why = "a script can use keys only in a typed table, and not at a serial level";
        return Err(CommandError::Refused(why.to_owned()));
    }
    call.has_slots = executor.front.slot_of(&first).is_some();
    Ok(ScriptWork::Ready(call))
}

async fn transact(
    Setting { by, place, protocol }: Setting<'_>,
    call: &Call,
) -> Result<Output, CommandError> {
    let mut writer = Writer::new(Job::Commands(protocol), by.seed());
    writer.push(&call.encode());
    let mut transaction = place.transaction(call.slot_keys().cloned().collect(), writer.finish());
    transaction.read_only = call.writes != Writes::Allowed;
    let output = program::output(by.transact(transaction).await?)?.and_then(|mut all| all.pop());
    finish(output.ok_or(CommandError::OtherOutcome)?)
}

fn finish(output: Bytes) -> Result<Output, CommandError> {
    Output::decode(output)?.ok().ok_or(CommandError::OtherOutcome)
}

/// Prepares the scripting commands of a `MULTI` block. An error discards the block: unlike in Redis,
/// a client cannot be sure that a script is loaded, so `NOSCRIPT` must not apply half of a block.
pub(super) async fn prepare_block(
    executor: &Executor,
    setting: Setting<'_>,
    commands: &mut [Queued],
) -> Result<(), CommandError> {
    for Queued { words, work, .. } in commands {
        let Work::Script(script) = work else { continue };
        let parsed = std::mem::replace(&mut **script, ScriptWork::Flush);
        **script = Box::pin(parsed.prepare(executor, setting)).await?;
        if let ScriptWork::Ready(call) = &**script {
            *words = call.encode();
        }
    }
    Ok(())
}

/// Takes the output of a committed command if it is a script, and returns whether it is.
pub(super) fn take_output(command: &mut Queued, output: &Reply) -> Result<bool, CommandError> {
    let (Work::Script(script), Reply::Encoded(output)) = (&mut command.work, output) else {
        return Ok(false);
    };
    **script = ScriptWork::Finished(finish(output.clone())?);
    Ok(true)
}
