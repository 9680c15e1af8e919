//! Runs a script inside a transaction, and executes its commands.

use bytes::BytesMut;
use meridian_front::Cost;
use meridian_script::{Budget, Host, Invocation, Source, Stop};
use meridian_service::Publication;
use meridian_types::crc16;

use super::abort;
use super::call::{ScriptCall, ScriptOutput, Writes};
use crate::codec::error::{with_code_last, with_unknown_effect};
use crate::codec::reply::Protocol;
use crate::commands::across::other_slot;
use crate::commands::interpreter::Keys;
use crate::commands::prelude::*;
use crate::commands::spec::{Scope, Spec};

/// The maximum size of the messages that one script publishes.
const MAX_PUBLISHED_BYTES: usize = 8 << 20;

/// What a message counts towards that limit besides its channel and text.
const MESSAGE_BYTES: usize = 128;

/// Why the host ends a script.
enum Interruption {
    Abort(RequestError),
    /// The script has no slot yet, and uses this key.
    FirstKey(Bytes),
}

impl From<RequestError> for Interruption {
    fn from(error: RequestError) -> Self {
        Self::Abort(error)
    }
}

/// The surroundings of one running script.
pub(crate) struct ScriptHost<'a, 'd, 'k> {
    call: &'a ScriptCall,
    cx: &'a mut Ctx<'d>,
    keys: &'a mut Keys<'k>,
    seed: u64,
    publications: Vec<Publication>,
    published_bytes: usize,
    has_written: bool,
    interruption: Option<Interruption>,
}

impl<'a, 'd, 'k> ScriptHost<'a, 'd, 'k> {
    pub(crate) const fn new(
        call: &'a ScriptCall,
        cx: &'a mut Ctx<'d>,
        keys: &'a mut Keys<'k>,
        seed: u64,
    ) -> Self {
        let publications = Vec::new();
        Self {
            call,
            cx,
            keys,
            seed,
            publications,
            published_bytes: 0,
            has_written: false,
            interruption: None,
        }
    }

    /// Returns the script's encoded [`ScriptOutput`]. An error aborts the transaction.
    pub(crate) fn run(
        mut self,
        protocol: Protocol,
        budget: &mut Budget,
    ) -> Result<Bytes, RequestError> {
        let ScriptCall { text, keys, arguments, .. } = self.call;
        let (source, resp3) = (Source::parse(text).map_err(abort)?, protocol == Protocol::Resp3);
        let ran =
            Invocation { source, keys, arguments, seed: self.seed, resp3 }.run(&mut self, budget);
        let metrics = &self.cx.shared.script_metrics;
        let counter = match &ran {
            _ if self.keys.is_repetition() => None,
            Ok(reply) if reply.starts_with(b"-") => Some(&metrics.failed),
            Ok(_) => Some(&metrics.succeeded),
            Err(Stop::Host) => None,
            Err(_) => Some(&metrics.over_limit),
        };
        if let Some(counter) = counter {
            counter.inc();
        }
        match (ran.map(with_code_last), self.interruption) {
            (_, Some(Interruption::Abort(error))) => Err(error),
            (_, Some(Interruption::FirstKey(key))) => Ok(ScriptOutput::encode_first_key(key)),
            // As in Redis, a script that fails keeps its earlier writes.
            (Ok(reply), None) if self.has_written && reply.starts_with(b"-") => {
                Ok(ScriptOutput::encode(with_unknown_effect(reply), self.publications))
            }
            (Ok(reply), None) => Ok(ScriptOutput::encode(reply, self.publications)),
            (Err(stop), None) => Err(abort(format!("ERR {stop}; nothing was written"))),
        }
    }

    fn execute(
        &mut self,
        words: &[Bytes],
        protocol: Protocol,
        is_statement: &dyn Fn() -> bool,
    ) -> Result<Reply, Interruption> {
        let refuse = |line: &str| Ok(Reply::Error(line.to_owned()));
        let plan = match parse(self.cx, Args::Words(words)) {
            Ok(Action::Run(plan)) => plan,
            Ok(Action::Reply(reply)) => return Ok(reply),
            Ok(_) => return refuse("ERR This Redis command is not allowed from script"),
            Err(error) => return Ok(error.into()),
        };
        let publishes = plan.has(Flags::PUBLISHES);
        match self.call.writes {
            Writes::ReadOnlyScript if publishes || plan.writes() => {
                return refuse("ERR Write commands are not allowed from read-only scripts.");
            }
            Writes::Forbidden if plan.writes() => {
                let table = &self.cx.session.table;
                return refuse(&format!("NOPERM the user may not write to the table {table}"));
            }
            _ if publishes && !self.call.may_publish => {
                return refuse("NOPERM the user may not publish messages");
            }
            _ if matches!(plan.body, Body::BlockingRead(..)) => {
                let name = Args::Words(words).quoted(0);
                return refuse(&format!(
                    "ERR {name} command is not allowed with BLOCK option from scripts"
                ));
            }
            _ => {}
        }
        if let Body::Publish(publication) = plan.body {
            return Ok(self.publish(publication, !is_statement())?);
        }
        for key in plan.keys() {
            if let Err(error) = self.cx.limits().check_key(&key) {
                return Ok(CommandError::Request(error.into()).into());
            }
            self.check_slot(key)?;
        }
        self.seed = self.seed.wrapping_add(1 << 16);
        let (reply, has_written) = self.keys.run(self.cx, (words, plan), (protocol, self.seed))?;
        self.has_written |= has_written;
        Ok(reply)
    }

    /// A script that leaves the slot of its replica is aborted, and runs again across slots.
    fn check_slot(&self, key: Bytes) -> Result<(), Interruption> {
        let Some(first) = self.call.slot_keys().next() else {
            return Err(Interruption::FirstKey(key));
        };
        let is_reachable = matches!(self.keys, Keys::Remote(_))
            || *first == key
            || self.call.has_slots && crc16::slot(first) == crc16::slot(&key);
        if is_reachable { Ok(()) } else { Err(other_slot().into()) }
    }

    fn publish(
        &mut self,
        publication: Publication,
        needs_count: bool,
    ) -> Result<Reply, RequestError> {
        self.published_bytes +=
            MESSAGE_BYTES + publication.channel.len() + publication.message.len();
        if self.published_bytes > MAX_PUBLISHED_BYTES {
            return Err(abort(format!(
                "ERR the script exceeded the limit of {MAX_PUBLISHED_BYTES} bytes of published \
                 messages; nothing was written"
            )));
        }
        let mut receivers = self.cx.shared.channels.receivers(&publication);
        match &self.keys {
            Keys::Remote(remote) if needs_count => receivers += remote.receivers(&publication)?,
            // A replica cannot wait for other nodes, so the script runs again on the client's node.
            Keys::Slot(..) if needs_count => return Err(other_slot()),
            _ => {}
        }
        self.publications.push(publication);
        Ok(Reply::count(receivers))
    }
}

impl Host for ScriptHost<'_, '_, '_> {
    fn call(&mut self, words: &[Bytes], resp3: bool) -> Option<Bytes> {
        self.call_lazily(words, resp3, &|| false)
    }

    fn call_lazily(
        &mut self,
        words: &[Bytes],
        resp3: bool,
        is_statement: &dyn Fn() -> bool,
    ) -> Option<Bytes> {
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let reply = self
            .execute(words, protocol, is_statement)
            .map_err(|why| self.interruption = Some(why))
            .ok()?;
        let mut out = BytesMut::new();
        reply.encode(protocol, &mut out);
        let arguments = words.iter().skip(1).map(Bytes::len);
        self.keys.charge(|| Cost { keys: 0, bytes: arguments.sum::<usize>() + out.len() });
        Some(out.freeze())
    }
}

/// Parses a command that a script calls.
fn parse(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let spec = Spec::find(args).map_err(|error| match error {
        CommandError::Unknown { .. } => refused("Unknown Redis command called from script"),
        unsupported => unsupported,
    })?;
    if spec.check_arity(args).is_err() {
        return Err(refused("Wrong number of args calling Redis command from script"));
    }
    if spec.command.scope == Scope::Anywhere {
        return spec.parse(cx, args);
    }
    // No replica has the script's writes yet.
    if spec.command.name == "wait" {
        return spec.parse(cx, args).and(Reply::Integer(0).into());
    }
    if spec.command.flags.contains(&"noscript") {
        return Err(refused("This Redis command is not allowed from script"));
    }
    let name = spec.command.name.to_uppercase();
    Err(refused(format!(
        "{name} is not allowed from script: it concerns a whole database or the server"
    )))
}
