//! Runs a script inside a transaction, and executes its commands on the slot.

use bytes::{Bytes, BytesMut};
use meridian_script::{Budget, Host, Invocation, Source, Stop};
use meridian_service::{Publication, RequestError, Slot};
use meridian_telemetry::ScriptMetrics;
use meridian_types::crc16;

use super::{CROSS_SLOT, Call, Output, Writes, abort};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::command::{Desk, understand_scripted};
use crate::resp::error::CommandError;
use crate::resp::interpreter::SlotCalls;
use crate::resp::reply::{Protocol, Reply};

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
pub(in crate::resp) struct ScriptHost<'a, 'd> {
    call: &'a Call,
    desk: &'a mut Desk<'d>,
    slot: &'a mut dyn Slot,
    seed: u64,
    publications: Vec<Publication>,
    published_bytes: usize,
    interruption: Option<Interruption>,
}

impl<'a, 'd> ScriptHost<'a, 'd> {
    pub(in crate::resp) const fn new(
        call: &'a Call,
        desk: &'a mut Desk<'d>,
        slot: &'a mut dyn Slot,
        seed: u64,
    ) -> Self {
        let publications = Vec::new();
        Self { call, desk, slot, seed, publications, published_bytes: 0, interruption: None }
    }

    /// Returns the script's encoded [`Output`]. An error aborts the transaction.
    pub(in crate::resp) fn run(
        mut self,
        protocol: Protocol,
        budget: &mut Budget,
        metrics: &ScriptMetrics,
    ) -> Result<Bytes, RequestError> {
        let Call { text, keys, arguments, .. } = self.call;
        let (source, resp3) = (Source::parse(text).map_err(abort)?, protocol == Protocol::Resp3);
        let ran =
            Invocation { source, keys, arguments, seed: self.seed, resp3 }.run(&mut self, budget);
        let counter = match &ran {
            _ if self.slot.is_trial() => None,
            Ok(reply) if reply.starts_with(b"-") => Some(&metrics.failed),
            Ok(_) => Some(&metrics.succeeded),
            Err(Stop::Host) => None,
            Err(_) => Some(&metrics.over_limit),
        };
        if let Some(counter) = counter {
            counter.inc();
        }
        match (ran, self.interruption) {
            (_, Some(Interruption::Abort(error))) => Err(error),
            (_, Some(Interruption::FirstKey(key))) => Ok(Output::encode_first_key(key)),
            (Ok(reply), None) => Ok(Output::encode(reply, self.publications)),
            (Err(stop), None) => Err(abort(format!("ERR {stop}; nothing was written"))),
        }
    }

    fn execute(&mut self, words: &[Bytes]) -> Result<Reply, Interruption> {
        let refuse = |line: &str| Ok(Reply::Error(line.to_owned()));
        let work = match understand_scripted(self.desk, Args::Words(words)) {
            Ok(Action::Run(work)) => work,
            Ok(Action::Reply(reply)) => return Ok(reply),
            Ok(_) => return refuse("ERR This Redis command is not allowed from script"),
            Err(error) => return Ok(error.into()),
        };
        let publishes = matches!(work, Work::Publish(_));
        match self.call.writes {
            Writes::ReadOnlyScript if publishes || work.writes() => {
                return refuse("ERR Write commands are not allowed from read-only scripts.");
            }
            Writes::Forbidden if work.writes() => {
                let table = &self.desk.session.table;
                return refuse(&format!("NOPERM the user may not write to the table {table}"));
            }
            _ if publishes && !self.call.may_publish => {
                return refuse("NOPERM the user may not publish messages");
            }
            _ if !work.stays_in_table() => {
                return refuse("ERR a script can use only the selected database");
            }
            _ => {}
        }
        if let Work::Publish(said) = work {
            return Ok(self.publish(said)?);
        }
        for key in work.keys() {
            if let Err(error) = self.desk.options.limits.data.check_key(&key) {
                return Ok(CommandError::Request(error.into()).into());
            }
            self.check_slot(key)?;
        }
        self.seed = self.seed.wrapping_add(1 << 16);
        let calls = SlotCalls::new(&self.desk.options.limits, self.slot.time(), self.seed);
        Ok(calls.perform(self.slot, work)?.unwrap_or_else(Reply::from))
    }

    /// A script may use undeclared keys, but only in its slot. A script that leaves its slot would
    /// fail on every call, so it is aborted instead of being applied in part.
    fn check_slot(&self, key: Bytes) -> Result<(), Interruption> {
        let Some(first) = self.call.slot_keys().next() else {
            return Err(Interruption::FirstKey(key));
        };
        if *first == key || self.call.has_slots && crc16::slot(first) == crc16::slot(&key) {
            return Ok(());
        }
        let key = key[..key.len().min(128)].escape_ascii();
        Err(abort(format!("{CROSS_SLOT}. The script used '{key}'; nothing was written")).into())
    }

    fn publish(&mut self, said: Publication) -> Result<Reply, RequestError> {
        self.published_bytes += MESSAGE_BYTES + said.channel.len() + said.message.len();
        if self.published_bytes > MAX_PUBLISHED_BYTES {
            return Err(abort(format!(
                "ERR the script exceeded the limit of {MAX_PUBLISHED_BYTES} bytes of published \
                 messages; nothing was written"
            )));
        }
        let receivers = self.desk.channels.receivers(&said);
        self.publications.push(said);
        Ok(Reply::count(receivers))
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, words: &[Bytes], resp3: bool) -> Option<Bytes> {
        let reply = self.execute(words).map_err(|why| self.interruption = Some(why)).ok()?;
        let mut out = BytesMut::new();
        reply.encode(if resp3 { Protocol::Resp3 } else { Protocol::Resp2 }, &mut out);
        Some(out.freeze())
    }
}
