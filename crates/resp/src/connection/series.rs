//! Groups consecutive writes of a pipeline to one slot, so that their order costs no round trips.

use bytes::Bytes;
use meridian_front::Front;

use crate::codec::args::RawCommand;
use crate::codec::reply::Reply;
use crate::commands::db::{SlotId, Support};
use crate::commands::plan::{Flags, Plan};
use crate::commands::session::Session;

/// The most commands in one series. Other clients of the vnode wait while it is evaluated.
const MAX_COMMANDS: usize = 128;
/// The size limit of a series. It is far below the limits of a transaction, so commands that would
/// succeed one by one also succeed together.
const MAX_BYTES: usize = 32 << 10;

pub(crate) struct Series<'a> {
    front: &'a Front,
    slot: Option<SlotId>,
    commands: Vec<RawCommand>,
    keys: Vec<Bytes>,
    bytes: usize,
}

impl<'a> Series<'a> {
    /// Begins a series with this command, if it can be part of one.
    pub(crate) fn begin(
        front: &'a Front,
        session: &Session,
        plan: &Plan,
        raw: &RawCommand,
    ) -> Option<Self> {
        let (commands, keys) = (Vec::new(), Vec::new());
        let mut series = Self { front, slot: None, commands, keys, bytes: 0 };
        let support = Support::of(front, &session.table, session.level);
        (support == Support::Programs && series.add(plan, raw)).then_some(series)
    }

    /// Adds the next command if it fits.
    pub(crate) fn add(&mut self, plan: &Plan, raw: &RawCommand) -> bool {
        let limits = &self.front.limits().data;
        let bytes = self.bytes + raw.bytes();
        if !plan.has(Flags::GROUPED) || self.commands.len() == MAX_COMMANDS || bytes > MAX_BYTES {
            return false;
        }
        let (before, mut fits) = (self.keys.len(), true);
        plan.each_key(|key| {
            let slot = SlotId::of(self.front, key);
            fits &= limits.check_key(key).is_ok() && *self.slot.get_or_insert(slot.clone()) == slot;
            if fits {
                self.keys.push(key.clone());
            }
        });
        if !fits || self.keys.len() > limits.batch_keys {
            self.keys.truncate(before);
            return false;
        }
        self.commands.push(raw.clone());
        self.bytes = bytes;
        true
    }

    /// Replaces the plan of the first command with that of the series, and counts its commands.
    pub(crate) fn finish(self, first: &mut Plan) -> usize {
        let Self { commands, keys, .. } = self;
        let count = commands.len();
        if count > 1 {
            *first = Plan::on_keys(keys, Flags::WRITE | Flags::ONE_WRITE, async move |db, keys| {
                db.run_commands(keys, &commands, true).await.map(Reply::Each)
            });
        }
        count
    }
}
