//! Compares what replicas store, at leisure, and gives back what was lost (`docs/repair.md`).
//!
//! Each vnode is led by one of its replicas, another for each, so that a row is read once a round on
//! every replica that has it.

mod board;
mod part;
mod rows;
mod suspected;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use meridian_node::forgetting::VnodeName;
use meridian_node::limits::VERIFICATION_BYTES_A_SECOND;
use meridian_node::{Verification, VerificationAction, VerificationEvent, VerificationOptions};
use meridian_repair::message::PullPosition;
use meridian_types::NodeId;

use crate::alarm::Alarm;
use crate::node::Inner;
use crate::put::millis;

pub use board::Verified;
pub(crate) use board::{Board, look_again};
pub(crate) use part::{Compared, Part};
pub(crate) use rows::Differing;

/// Whether and how often a node verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationSettings {
    /// Whether it does. It answers others that do always.
    pub enabled: bool,
    /// From the beginning of a round to that of the next.
    pub every: Duration,
}

impl VerificationSettings {
    /// Once a day.
    pub const DEFAULT: Self = Self { enabled: true, every: Duration::from_hours(24) };
}

/// Runs for as long as the node does.
pub(crate) async fn run(inner: Arc<Inner>) {
    futures::future::join(suspected::run(Arc::clone(&inner)), run_rounds(inner)).await;
}

async fn run_rounds(inner: Arc<Inner>) {
    let settings = inner.options.verification;
    if !settings.enabled {
        return;
    }
    let options = VerificationOptions {
        interval_ms: millis(settings.every),
        bytes_a_second: VERIFICATION_BYTES_A_SECOND,
        seed: inner.host.random(),
    };
    let machine = Verification::new(options, inner.host.now());
    let mut round = Round { inner, machine, at: None };
    let mut alarm = Alarm::new(Arc::clone(&round.inner.host));
    loop {
        alarm.until(round.machine.next_wakeup()).await;
        round.tell(VerificationEvent::TimePassed).await;
    }
}

/// The machine, and where it is.
struct Round {
    inner: Arc<Inner>,
    machine: Verification,
    /// Where the vnode's last part ended.
    at: Option<PullPosition>,
}

impl Round {
    /// Tells the machine something, and does what it asks for until it asks for nothing more.
    async fn tell(&mut self, event: VerificationEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.machine.step(event, self.inner.host.now(), &mut actions);
            for action in actions {
                match action {
                    VerificationAction::Find { after, limit } => {
                        events.push_back(self.find(after, limit));
                    }
                    VerificationAction::Compare { vnode, first } => {
                        events.push_back(self.compare(vnode, first).await);
                    }
                    VerificationAction::EndRound => {
                        self.inner.verified.end_round(self.inner.host.wall());
                    }
                }
            }
        }
    }

    fn find(&self, after: Option<VnodeName>, limit: usize) -> VerificationEvent {
        let vnodes = self.inner.led_vnodes(after, limit);
        let next = if vnodes.len() < limit { None } else { vnodes.last().copied() };
        VerificationEvent::Found { vnodes, next }
    }

    async fn compare(&mut self, (keyspace, vnode): VnodeName, first: bool) -> VerificationEvent {
        let after = if first { None } else { self.at.take() };
        let part = Part { keyspace, vnode, table: None, after, mend: true };
        let compared = self.inner.verify_part(&part).await;
        self.inner.pace_repair(compared.bytes).await;
        self.inner.note_compared(&part, &compared);
        self.at = compared.next;
        VerificationEvent::Compared { bytes: compared.bytes, more: self.at.is_some() }
    }
}

impl Inner {
    /// Vnodes with other replicas that this node leads the verification of, behind one of them.
    fn led_vnodes(&self, after: Option<VnodeName>, limit: usize) -> Vec<VnodeName> {
        let view = self.catalog.load();
        let mut keyspaces: Vec<_> = view.keyspaces().collect();
        keyspaces.sort_by_key(|keyspace| keyspace.def.id);
        let vnodes = keyspaces.into_iter().flat_map(|keyspace| {
            let led = keyspace.placement.vnodes_of(self.id).filter(|&vnode| {
                let replicas = keyspace.placement.replicas(vnode);
                replicas.all().len() > 1 && self.leads(replicas.all(), vnode.0)
            });
            led.map(|vnode| (keyspace.def.id, vnode))
        });
        vnodes.filter(|vnode| after.is_none_or(|after| *vnode > after)).take(limit).collect()
    }

    /// The first that can be reached leads, and the first is another for each vnode. Where two nodes
    /// see different ones alive, both do, or for once nobody.
    fn leads(&self, replicas: &[NodeId], vnode: u32) -> bool {
        let mut replicas = replicas.to_vec();
        replicas.sort_unstable();
        let first = vnode as usize % replicas.len();
        replicas.rotate_left(first);
        replicas.into_iter().find(|&node| self.is_alive(node)) == Some(self.id)
    }
}
