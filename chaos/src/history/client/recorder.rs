//! Builds the client history of a simulated run from its observations.
//!
//! Lag and convergence come from the sampled vnode clocks, so they have the samples' resolution.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use meridian_crdt::VnodeClock;
use meridian_types::{DcId, KeyspaceId, VnodeId};

use super::{FaultWindow, History, LagSample, Request, WanSample};
use crate::check::TableFacts;
use crate::history::{
    Answer, Ask, Attempt, Failure, Invocation, Object, Observation, Sample, What, WriteAnswer,
};
use crate::run::Case;
use crate::schedule::Schedule;
use crate::sim::Micros;
use crate::world::World;

type Place = (KeyspaceId, VnodeId);

/// Clocks with the time at which they were sampled.
type PastClocks = VecDeque<(Micros, VnodeClock)>;

#[derive(Debug)]
pub(crate) struct Recorder {
    history: History,
    in_flight: BTreeMap<Attempt, Request>,
    /// The join of each datacenter's clocks when one of its replicas was last sampled.
    clocks: BTreeMap<Place, BTreeMap<DcId, VnodeClock>>,
    /// For each direction, the source's past clocks that the target has not reached, oldest first.
    unreplicated: BTreeMap<(DcId, DcId), BTreeMap<Place, PastClocks>>,
    /// The time after which no client's write begins to replicate.
    quiet: Micros,
    /// The dots of each vnode up to then. Later ones are background work, such as garbage collection.
    written: BTreeMap<Place, VnodeClock>,
    /// The vnodes whose replicas differ in those dots.
    diverged: BTreeSet<Place>,
    /// When the last difference disappeared.
    agreed: Micros,
}

impl Recorder {
    pub(crate) fn new(case: &Case, schedule: &Schedule, world: &World) -> Self {
        let mut history = History::new(&case.scenario, case.seed);
        (history.source, history.healed) = (case.replay(), case.end());
        for (table, name) in world.table_names() {
            if let Some(facts) = TableFacts::of(world.setting(), Object { table, number: 0 }) {
                history.tables.insert(table, (name.to_owned(), facts));
            }
        }
        for planned in schedule.planned() {
            history.faults.push(FaultWindow {
                id: planned.id,
                kind: planned.fault.kind().to_owned(),
                text: planned.fault.text(case.scenario.shape.topology()),
                nodes: planned.fault.impaired(),
                began: planned.at,
                ended: planned.until,
                effect: None,
            });
        }
        Self {
            history,
            in_flight: BTreeMap::new(),
            clocks: BTreeMap::new(),
            unreplicated: BTreeMap::new(),
            quiet: case.end() + case.scenario.workload.deadline + Micros::from_secs(1),
            written: BTreeMap::new(),
            diverged: BTreeSet::new(),
            agreed: Micros::ZERO,
        }
    }

    pub(crate) fn observe(&mut self, Observation { at, what }: Observation) {
        match what {
            What::Called(call) => self.history.calls.push(call),
            What::Invoked(Invocation { attempt, node, dc, level, ask, .. }) => {
                let (kind, failure) = (kind(&ask), None);
                let request = Request { kind, node, dc, level, began: at, ended: at, failure };
                self.in_flight.insert(attempt, request);
            }
            What::Returned { attempt, answer } => self.complete(attempt, at, failure(&answer)),
            What::Abandoned { attempt } => self.complete(attempt, at, Some(Failure::NO_REPLY)),
            // Simulated clients do not wait for the nodes' first start.
            What::Recovered { .. } if self.history.faults.iter().all(|it| at < it.began) => {
                self.history.ready = at;
            }
            What::Sent(sent) => {
                let (mut sums, nodes) = (BTreeMap::<_, u64>::new(), &self.history.nodes);
                for ((from, to), bytes) in sent {
                    if let Some(((_, from), (_, to))) =
                        nodes.get(&from).zip(nodes.get(&to)).filter(|(a, b)| a.1 != b.1)
                    {
                        *sums.entry((*from, *to)).or_default() += bytes;
                    }
                }
                self.history.wan.extend(sums.into_iter().map(|((from, to), bytes)| WanSample {
                    at,
                    from,
                    to,
                    bytes,
                }));
            }
            What::Sampled(sample) => {
                self.compare_replicas(at, &sample);
                self.measure_lag(at, &sample);
            }
            _ => {}
        }
    }

    pub(crate) fn finish(mut self) -> History {
        self.history.converged =
            self.diverged.is_empty().then(|| self.agreed.max(self.history.healed));
        if let Some(converged) = self.history.converged {
            self.history.lag.retain(|sample| sample.at <= converged);
            self.history.wan.retain(|sample| sample.at <= converged);
        }
        self.history
    }

    fn complete(&mut self, attempt: Attempt, ended: Micros, failure: Option<Failure>) {
        if let Some(request) = self.in_flight.remove(&attempt) {
            self.history.requests.push(Request { ended, failure, ..request });
        }
    }

    fn compare_replicas(&mut self, at: Micros, sample: &Sample) {
        for (place, replicas) in &sample.vnodes {
            let written = self.written.entry(*place).or_default();
            if at <= self.quiet {
                replicas.values().for_each(|vnode| written.join(&vnode.clock));
            }
            let mut missing = replicas.values().map(|vnode| written.beyond(&vnode.clock));
            let first = missing.next();
            if missing.any(|other| Some(other) != first) {
                self.diverged.insert(*place);
            } else if self.diverged.remove(place) {
                self.agreed = at;
            }
        }
    }

    fn measure_lag(&mut self, at: Micros, sample: &Sample) {
        for (place, replicas) in &sample.vnodes {
            let mut sampled: BTreeMap<DcId, VnodeClock> = BTreeMap::new();
            for (node, vnode) in replicas {
                if let Some((_, dc)) = self.history.nodes.get(node) {
                    sampled.entry(*dc).or_default().join(&vnode.clock);
                }
            }
            let clocks = self.clocks.entry(*place).or_default();
            clocks.extend(sampled);
            for (from, source) in &*clocks {
                for (to, target) in clocks.iter().filter(|(to, _)| *to != from) {
                    let places = self.unreplicated.entry((*from, *to)).or_default();
                    let queue = places.entry(*place).or_default();
                    queue.push_back((at, source.clone()));
                    let arrived = queue.iter().rposition(|(_, it)| it.beyond(target).is_empty());
                    queue.drain(..arrived.map_or(0, |last| last + 1));
                }
            }
        }
        for (&(from, to), places) in &self.unreplicated {
            let oldest = places.values().filter_map(|queue| Some(queue.front()?.0)).min();
            self.history.lag.push(LagSample { at, from, to, lag: at - oldest.unwrap_or(at) });
        }
    }
}

fn kind(ask: &Ask) -> &'static str {
    match ask {
        Ask::Write(_) => "write",
        Ask::Batch { .. } => "batch",
        Ask::Get(_) | Ask::MultiGet(_) | Ask::Elements(_) | Ask::Count(_) => "read",
        Ask::Register { .. } => "serial",
        Ask::Scan { .. } => "scan",
    }
}

/// The first failure in a reply.
fn failure(answer: &Answer) -> Option<Failure> {
    match answer {
        Answer::Failed(failure) => Some(*failure),
        Answer::Written(all) => all.iter().find_map(|answer| match answer {
            WriteAnswer::Failed(failure) => Some(*failure),
            WriteAnswer::Done { .. } => None,
        }),
        Answer::Read(all) => all.iter().find_map(|answer| answer.result.as_ref().err().copied()),
        Answer::Register(_) => None,
    }
}
