//! One pull of one vnode: its state machine and its inputs.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Row, VnodeClock};
use meridian_repair::message::{HeldSpan, PullPosition, PulledRow};
use meridian_repair::{
    PullAction, PullError, PullEvent, PullKind, PullOptions, PullSession, Sweep,
};
use meridian_store::{EndedPull, FullPull, PagePosition, StoreError};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId, TableId, VnodeId, VnodeKind};

use super::AntiEntropy;
use super::pull::bytes_of;
use crate::repair::PAGE_BYTES;

/// The state of a vnode before the peer was asked for it.
pub(super) struct Before {
    /// The local clock.
    pub(super) own: VnodeClock,
    /// The [`meridian_store::VnodeState::round`].
    round: usize,
    /// How often the vnode had been dropped.
    drops: u64,
    kind: VnodeKind,
    pub(super) awaits_stream: bool,
}

impl Before {
    pub(super) fn of(anti_entropy: &AntiEntropy, keyspace: KeyspaceId, vnode: VnodeId) -> Self {
        // Read first, so that any later drop of the vnode ends the pull.
        let drops = anti_entropy.store.drops(keyspace, vnode);
        let state = anti_entropy.store.state(keyspace, vnode);
        Self {
            own: VnodeClock::clone(&anti_entropy.store.clock(keyspace, vnode)),
            round: state.round(),
            drops,
            kind: state.kind,
            awaits_stream: state.awaits_stream(),
        }
    }
}

/// A running pull.
pub(super) struct Session {
    pub(super) peer: NodeId,
    pub(super) machine: PullSession,
    pub(super) actions: Vec<PullAction>,
    /// [`Class::Foreground`] if a client waits for the pull, which is then not throttled.
    pub(super) class: Class,
    /// The peer's vote record, which a rebuild or a move inherits with the rows; `None` in other pulls.
    pub(super) vote_record: Option<Bytes>,
    /// Whether the peer's receipts must be copied before the pull may end.
    pub(super) lacks_receipts: bool,
    /// The number under which the peer keeps its snapshot, or 0 unless this pull may be a stream.
    pub(super) stream: u64,
    /// As in [`Before`].
    pub(super) awaits_stream: bool,
    round: usize,
    drops: u64,
    /// The clock at the time of the last span digests sent to the peer.
    told_at: Arc<VnodeClock>,
    /// Guards the rows that a full pull has passed against late writes, until the pull ends.
    guard: Option<FullPull>,
    install: Install,
}

/// A stream shares the installation of its last SSTables with its group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Install {
    NotYet,
    Waiting,
    Done,
}

impl AntiEntropy {
    /// The span digests of a vnode after a position, for a full pull, and the clock at that moment.
    pub(super) fn held(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        after: Option<PullPosition>,
        spans: usize,
        pull: Option<&FullPull>,
    ) -> Result<(Arc<VnodeClock>, Vec<HeldSpan>), StoreError> {
        let (after, room) = (after.map(stored_position), (spans, PAGE_BYTES));
        let (clock, held) = match pull {
            Some(pull) => pull.held(after.as_ref(), room)?,
            None => self.store.held(keyspace, vnode, after.as_ref(), room)?,
        };
        let told = |(until, digest): (Option<PagePosition>, u128)| {
            let until = until.map(|(table, at)| PullPosition { table, at });
            HeldSpan { until, digest }
        };
        Ok((clock, held.into_iter().map(told).collect()))
    }
}

fn stored_position(PullPosition { table, at }: PullPosition) -> PagePosition {
    (table, at)
}

impl Session {
    pub(super) fn begin(
        peer: NodeId,
        before: Before,
        begin: impl FnOnce(VnodeClock, &mut Vec<PullAction>) -> PullSession,
    ) -> Self {
        let Before { own, round, drops, kind, awaits_stream } = before;
        let (mut actions, told_at) = (Vec::new(), Arc::new(own.clone()));
        let machine = begin(own, &mut actions);
        let is_full = machine.options().kind == PullKind::Full;
        Self {
            peer,
            machine,
            actions,
            class: Class::Background,
            vote_record: (kind != VnodeKind::Sound).then(Bytes::new),
            // These are the pulls that count towards a rebuild.
            lacks_receipts: kind == VnodeKind::Suspect || (kind.is_unproven() && is_full),
            round,
            drops,
            told_at,
            stream: 0,
            awaits_stream,
            guard: None,
            install: Install::NotYet,
        }
    }

    pub(super) fn is_stream(&self) -> bool {
        self.guard.as_ref().is_some_and(FullPull::is_stream)
    }

    /// Whether it has all its pages, and waits for [`Self::install`].
    pub(super) fn awaits_install(&self) -> bool {
        self.install == Install::Waiting
    }

    /// The peer's clock, if the session has stored all rows and waits only for the receipts.
    pub(super) fn awaits_receipts(&self) -> Option<&VnodeClock> {
        let Some(PullAction::JoinClock { clock, .. }) = self.actions.last() else { return None };
        (self.lacks_receipts && !self.awaits_install()).then_some(clock)
    }

    /// Installs the SSTables of waiting sessions, which can then be joined. Waits for the disk.
    pub(super) fn install(sessions: &mut [Self], anti_entropy: &AntiEntropy) {
        let pulls = sessions.iter().filter_map(|session| session.guard.as_ref());
        let installed = FullPull::install_together(pulls.collect());
        for session in sessions {
            session.install = Install::Done;
            if let Err(error) = &installed {
                session.step(anti_entropy, PullEvent::JoinFailed(error.to_string()));
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.machine.options().kind == PullKind::Full
    }

    /// The peer and the vnode.
    pub(super) fn place(&self) -> (NodeId, KeyspaceId, VnodeId) {
        let PullOptions { keyspace, vnode, .. } = *self.machine.options();
        (self.peer, keyspace, vnode)
    }

    pub(super) fn step(&mut self, anti_entropy: &AntiEntropy, event: PullEvent) {
        if let (PullEvent::PageArrived(page), Some(record)) = (&event, &mut self.vote_record)
            && record.is_empty()
        {
            *record = page.vote_record.clone();
        }
        self.machine.step(event, anti_entropy.env.now(), &mut self.actions);
    }

    /// The approximate size of the rows that wait to be joined.
    pub(super) fn bytes(&self) -> u64 {
        match self.actions.last() {
            Some(PullAction::Join { rows, .. }) => bytes_of(rows),
            _ => 0,
        }
    }

    /// Joins the received rows until the session needs its peer, its group or the receipts, or is
    /// finished. Waits for the disk.
    ///
    /// # Errors
    /// The session has failed and must not be resumed.
    pub(super) fn join(&mut self, anti_entropy: &AntiEntropy) -> Result<(), PullError> {
        let (_, keyspace, vnode) = self.place();
        while let Some(action) = self.actions.pop() {
            if anti_entropy.store.drops(keyspace, vnode) != self.drops {
                return Err(PullError::Store("the vnode was dropped during the pull".to_owned()));
            }
            let done = match action {
                PullAction::Join { rows, coverage, sweep: None } => anti_entropy
                    .store
                    .join_pulled(keyspace, vnode, &stored(rows), &coverage)
                    .map(|_| PullEvent::Joined),
                PullAction::Join { rows, coverage, sweep: Some(span) } => self
                    .sweep_page(anti_entropy, rows, &span, &coverage)
                    .map(|()| PullEvent::Joined),
                PullAction::JoinClock { .. }
                    if self.is_stream() && self.install != Install::Done =>
                {
                    self.actions.push(action);
                    match self.finish_files() {
                        Ok(true) => return Ok(()),
                        Ok(false) => continue,
                        Err(error) => Err(error),
                    }
                }
                PullAction::JoinClock { standing, .. } if self.lacks_receipts => {
                    // Each replica of a new cluster pulls from all others in turn, and a second
                    // WAN round trip for each would double the time until it serves.
                    self.lacks_receipts = standing.kind != VnodeKind::Fresh
                        || anti_entropy.cluster.is_near(self.peer);
                    self.actions.push(action);
                    if self.lacks_receipts {
                        return Ok(());
                    }
                    continue;
                }
                PullAction::JoinClock { clock, standing, own_entries } => {
                    let (peer, round) = (self.peer, self.round);
                    let ended = EndedPull { peer, at: standing, full: own_entries, round };
                    self.join_clock(anti_entropy, &ended, &clock)
                }
                PullAction::Digest { .. } if self.is_first_copy() => {
                    Ok(PullEvent::Digested(Vec::new()))
                }
                PullAction::Digest { after, spans } => {
                    let pull = self.guard.as_ref();
                    anti_entropy.held((keyspace, vnode), after, spans, pull).map(|(clock, held)| {
                        self.told_at = clock;
                        PullEvent::Digested(held)
                    })
                }
                PullAction::Pass { until, clock } => {
                    self.pass(anti_entropy, until, &clock).map(PullEvent::Passed)
                }
                other @ (PullAction::Request(_) | PullAction::Ended(_)) => {
                    self.actions.push(other);
                    return Ok(());
                }
            };
            self.step(
                anti_entropy,
                done.unwrap_or_else(|error| PullEvent::JoinFailed(error.to_string())),
            );
        }
        Ok(())
    }

    /// Ends the pull, which from here on counts towards a rebuild or a move.
    fn join_clock(
        &mut self,
        anti_entropy: &AntiEntropy,
        ended: &EndedPull,
        clock: &VnodeClock,
    ) -> Result<PullEvent, StoreError> {
        debug_assert!(!self.lacks_receipts, "a pull ends only after its receipts are copied");
        let (peer, keyspace, vnode) = self.place();
        let AntiEntropy { store, gaps, votes, rebuild_state, .. } = anti_entropy;
        if ended.full {
            gaps.note_whole((keyspace, vnode), clock);
        } else {
            gaps.note((keyspace, vnode), (peer, clock), &store.clock(keyspace, vnode));
        }
        votes.inherit((keyspace, vnode), &self.vote_record.take().unwrap_or_default())?;
        if !self.guard.as_ref().map_or(Ok(true), FullPull::finish_stream)? {
            return Ok(PullEvent::JoinFailed("the stream was cancelled".into()));
        }
        rebuild_state.pull_ended(keyspace, vnode, ended, clock).map(|()| PullEvent::Joined)
    }

    fn is_first_copy(&self) -> bool {
        self.guard.as_ref().is_some_and(FullPull::is_first_copy)
    }

    /// Returns whether the session must now wait for its group.
    fn finish_files(&mut self) -> Result<bool, StoreError> {
        let has_files = self.guard.as_ref().map_or(Ok(false), FullPull::finish_files)?;
        self.install = if has_files { Install::Waiting } else { Install::Done };
        Ok(has_files)
    }

    /// Joins a page of a full pull. A local row that the peer lacks is removed if the peer's clock
    /// covers it.
    fn sweep_page(
        &mut self,
        anti_entropy: &AntiEntropy,
        rows: Vec<PulledRow>,
        span: &Sweep,
        coverage: &VnodeClock,
    ) -> Result<(), StoreError> {
        let Sweep { after, until } = span.clone();
        let (after, until) = (after.map(stored_position), until.map(stored_position));
        let guard = self.guard(anti_entropy, coverage)?;
        guard.sweep(after.as_ref(), &stored(rows), until.as_ref(), coverage).map(drop)
    }

    /// Skips a span that is equal on the peer. Returns whether that was allowed.
    fn pass(
        &mut self,
        anti_entropy: &AntiEntropy,
        until: Option<PullPosition>,
        first: &VnodeClock,
    ) -> Result<bool, StoreError> {
        let (until, told_at) = (until.map(stored_position), Arc::clone(&self.told_at));
        self.guard(anti_entropy, first)?.pass(until.as_ref(), &told_at)
    }

    /// `first` is the peer's clock at the first page.
    fn guard(
        &mut self,
        anti_entropy: &AntiEntropy,
        first: &VnodeClock,
    ) -> Result<&FullPull, StoreError> {
        let (_, keyspace, vnode) = self.place();
        Ok(match &mut self.guard {
            Some(guard) => guard,
            none => {
                let first = Arc::new(first.clone());
                let mut pull = anti_entropy.store.begin_full_pull(keyspace, vnode, first)?;
                let is_intact = self.machine.first().is_some_and(|it| !it.1.kind.is_unproven());
                if self.stream != 0 && is_intact {
                    pull.try_stream()?;
                }
                self.stream *= u64::from(pull.is_stream());
                none.insert(pull)
            }
        })
    }
}

/// Converts rows to the store's form.
fn stored(rows: Vec<PulledRow>) -> Vec<(TableId, Bytes, Row)> {
    rows.into_iter().map(|PulledRow { table, key, row }| (table, key, row)).collect()
}
