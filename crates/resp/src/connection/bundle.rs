//! Sends consecutive reads, or consecutive writes, of a pipeline to the service as one batch.

use bytes::Bytes;
use meridian_front::Front;
use meridian_service::{KeyPart, ReadKey, Request, RequestError};
use meridian_types::{ConflictPolicy, ConsistencyLevel};

use super::executor::Task;
use super::pipeline::KEYS_BESIDE_OTHERS;
use crate::codec::reply::Reply;
use crate::commands::plan::{Body, Flags, MakeReply, Plan};

/// The size limit of a bundle's requests. Larger ones gain nothing from it.
const MAX_BYTES: usize = 32 << 10;

/// Commands of one request each. Their replies are sent together.
pub(crate) struct Bundle {
    requests: Vec<Request>,
    replies: Vec<MakeReply>,
    /// Only an unordered pipeline needs them.
    keys: Vec<Bytes>,
    is_ordered: bool,
    writes: bool,
    most: usize,
    bytes: usize,
}

impl Bundle {
    /// Takes the task's plan, if at least one of the `following` commands may join it.
    pub(crate) fn begin(
        front: &Front,
        task: &mut Task,
        following: usize,
        is_ordered: bool,
    ) -> Option<Self> {
        let (writes, most) =
            (task.plan.writes(), (following + 1).min(KEYS_BESIDE_OTHERS).min(front.max_batch()));
        let is_plain = most > 1
            && task.session.is_none()
            && !task.is_watching
            && !matches!(task.level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial)
            // Large reads reserve memory one by one.
            && (writes || front.expected_read_bytes() == 0)
            // A failed merge is reported with the reply of its command.
            && front.policy_of(&task.table).is_some_and(|it| it != ConflictPolicy::Siblings);
        let (requests, replies, keys) = Default::default();
        let mut bundle = Self { requests, replies, keys, is_ordered, writes, most, bytes: 0 };
        (is_plain && bundle.fits(task, &task.plan)).then(|| {
            (bundle.requests, bundle.replies) =
                (Vec::with_capacity(most), Vec::with_capacity(most));
            let taken = Plan::keyless(Flags::NONE, async |_, ()| Ok(Reply::Null));
            bundle.add(std::mem::replace(&mut task.plan, taken));
            bundle
        })
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.requests.len() == self.most
    }

    /// Whether the next command may join those of `task`.
    pub(crate) fn fits(&self, task: &Task, plan: &Plan) -> bool {
        let Some(request) = plan.as_request() else { return false };
        let (table, key, level) = match request {
            Request::Get(it) => (&it.table, &it.key, it.consistency),
            Request::ReadKey(it) if is_short(it) => (&it.table, &it.key, it.consistency),
            Request::Put(it) => (&it.table, &it.item.key, it.consistency),
            Request::Change(it) if it.pop.is_none() => (&it.table, &it.key, it.consistency),
            _ => return false,
        };
        (plan.writes(), table, level) == (self.writes, &task.table, task.level)
            && !plan.has(Flags::ATOMIC | Flags::EXCLUSIVE | Flags::BARRIER)
            && self.bytes + request.bytes() <= MAX_BYTES
            && (!self.writes || plan.has(Flags::GROUPED) && !self.keys.contains(key))
    }

    /// Adds a command that fits.
    pub(crate) fn add(&mut self, plan: Plan) {
        if !self.is_ordered {
            plan.each_key(|key| self.keys.push(key.clone()));
        }
        if let Body::Request(request, reply) = plan.body {
            self.bytes += request.bytes();
            self.requests.push(*request);
            self.replies.push(reply);
        }
    }

    /// Gives the task the plan of all commands.
    pub(crate) fn finish(self, task: &mut Task) {
        let Self { requests, replies, keys, is_ordered, writes, .. } = self;
        let flags = Flags::BUNDLE | (Flags::WRITE | Flags::ONE_WRITE).when(writes);
        task.commands = requests.len();
        task.plan = Plan::on_keys(keys, flags, async move |db, _| {
            let caller = db.caller()?;
            let mut results = caller
                .front
                .call_all(caller.principal, caller.context, requests, is_ordered && writes)
                .await;
            // The executor then knows that it must create the database again.
            if results.iter().all(|it| matches!(it, Err(RequestError::UnknownTable(_)))) {
                results.pop().transpose()?;
            }
            let replied = results.into_iter().zip(replies);
            Ok(Reply::Each(
                replied
                    .map(|(result, reply)| caller.reply_to(db.level, (writes, result), reply))
                    .collect(),
            ))
        });
    }
}

/// Whether a read returns at most one element or field.
fn is_short(read: &ReadKey) -> bool {
    match &read.part {
        KeyPart::Members(_, names) => names.len() <= 1,
        part => matches!(part, KeyPart::Kind | KeyPart::Count),
    }
}
