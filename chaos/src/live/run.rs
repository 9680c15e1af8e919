//! The phases of a run: clients and faults, then convergence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use meridian_types::{DcId, NodeId, TableName};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until, timeout};

use super::observer::Observer;
use super::remote::Remote;
use super::{Event, Experiment, Injector, Start, client, converge, lag};
use crate::check::TableFacts;
use crate::fault::{Edge, Fault, NodeFault};
use crate::history::{Call, FaultEffect, FaultId, FaultWindow, History, WanSample};
use crate::scenario::Scenario;
use crate::schedule::{Planned, newcomers};
use crate::sim::{Micros, Purpose, Streams};
use crate::workload::Objects;

/// The most calls that are recorded, which bounds memory. The run ends early at this number.
const MAX_CALLS: usize = 5_000_000;

/// How long a kill waits for an acknowledged write.
const KILL_AFTER_WRITE_WITHIN: Duration = Duration::from_millis(250);

/// How long after its injection a fault may take to show. Links count as down after 3 s by default.
const SHOWS_WITHIN: Micros = Micros::from_secs(10);

const WAN_SAMPLE_EVERY: Duration = Duration::from_millis(500);

type Report<'a> = &'a (dyn Fn(Micros, Event) + Sync);

/// What the tasks of a run share.
pub(super) struct Run {
    pub(super) scenario: Arc<Scenario>,
    pub(super) objects: Mutex<Objects>,
    pub(super) history: Mutex<History>,
    pub(super) probes: TableName,
    start: Start,
    nodes: Vec<Arc<Remote>>,
    /// Present if the injector's faults must be verified.
    observer: Option<Observer>,
    /// Nodes that have not joined yet, have left for good, or will be lost with their datacenter.
    absent: Mutex<BTreeSet<NodeId>>,
    /// True once clients must stop and active faults must end.
    stop: watch::Sender<bool>,
    /// The planned window of each fault that has not ended.
    pending: watch::Sender<BTreeMap<FaultId, (Micros, Micros)>>,
    /// How far the run is behind its schedule, because restarts and topology changes take time.
    delay: Mutex<Micros>,
    /// Notified when a write is acknowledged.
    written: Notify,
    succeeded: AtomicU64,
    failed: AtomicU64,
}

impl Run {
    fn new(experiment: &Experiment, start: Start, observer: Option<Observer>) -> Self {
        let Experiment { scenario, seed, tables, skew, .. } = experiment;
        let mut history = History::new(scenario, *seed);
        let planned = experiment.schedule.planned().iter();
        let replicas = scenario.shape.replication().iter();
        let replicas: BTreeMap<_, _> = replicas.map(|(dc, n)| (dc, usize::from(n))).collect();
        for table in tables {
            let facts = TableFacts::new(table.spec.policy, replicas.clone(), *skew);
            history.tables.insert(table.id, (table.spec.name.clone(), facts));
        }
        let topology = scenario.shape.topology();
        let lost = experiment
            .schedule
            .lost_dcs(topology)
            .into_iter()
            .flat_map(|dc| topology.nodes_in(dc))
            .map(|it| it.id);
        Self {
            scenario: Arc::clone(scenario),
            objects: Mutex::new(Objects::new(tables.clone(), start.wall)),
            history: Mutex::new(history),
            probes: experiment.probes.clone(),
            start,
            nodes: experiment.nodes.clone(),
            observer,
            absent: Mutex::new(lost.chain(newcomers(scenario, *seed)).collect()),
            stop: watch::Sender::new(false),
            pending: watch::Sender::new(planned.map(|it| (it.id, (it.at, it.until))).collect()),
            delay: Mutex::default(),
            written: Notify::new(),
            succeeded: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    pub(super) fn now(&self) -> Micros {
        self.start.at(Instant::now())
    }

    /// Waits until a time. Returns false if the run stops first.
    pub(super) async fn wait_until(&self, at: Micros) -> bool {
        let mut stop = self.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => false,
            () = sleep_until(self.start.instant + Duration::from_micros(at.0)) => true,
        }
    }

    /// The members of a datacenter, or of the cluster. They may be down.
    pub(super) fn members(&self, dc: Option<DcId>) -> Vec<&Remote> {
        let absent = self.absent.lock();
        let nodes = self.nodes.iter().map(|node| &**node);
        nodes.filter(|it| !absent.contains(&it.id) && dc.is_none_or(|dc| it.dc == dc)).collect()
    }

    pub(super) fn record(&self, call: Call) {
        if call.result.is_ok() && !call.only_reads() {
            self.written.notify_waiters();
        }
        let counter = if call.result.is_ok() { &self.succeeded } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        let mut history = self.history.lock();
        history.calls.push(call);
        if history.calls.len() == MAX_CALLS {
            drop(history);
            self.abort(format!("the history reached its limit of {MAX_CALLS} calls"));
        }
    }

    /// Ends the run early. It can still fail, but it cannot pass.
    pub(super) fn abort(&self, why: String) {
        self.history.lock().incomplete.get_or_insert(why);
        self.stop.send_replace(true);
    }

    /// Waits until a time of the schedule. Faults that should have ended before it postpone it, so
    /// that a slow machine does not make faults overlap. Returns the delay, or `None` on a stop.
    async fn wait_for_turn(&self, at: Micros) -> Option<Micros> {
        let (mut pending, mut stop) = (self.pending.subscribe(), self.stop.subscribe());
        let is_earlier = |&(begins, ends): &(Micros, Micros)| begins < at && ends <= at;
        tokio::select! {
            _ = pending.wait_for(|pending| !pending.values().any(is_earlier)) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        let delay = *self.delay.lock();
        self.wait_until(at + delay).await.then_some(delay)
    }

    async fn fault(&self, planned: &Planned, injector: &dyn Injector, report: Report<'_>) {
        let Some(delay) = self.wait_for_turn(planned.at).await else { return };
        let text = planned.fault.text(self.scenario.shape.topology());
        let inject = async |edge, verb| {
            let result = injector.inject(planned, edge).await;
            result.map_err(|why| self.abort(format!("cannot {verb} fault `{text}`: {why}"))).is_ok()
        };
        let began = self.now();
        report(began, Event::Fault { text: text.clone(), edge: Edge::Begin });
        if let Fault::Node { what: NodeFault::Kill {}, .. } = planned.fault {
            // A write is most at risk just after its acknowledgement. Without one, kill anyway.
            let _ = timeout(KILL_AFTER_WRITE_WITHIN, self.written.notified()).await;
        }
        let effect = self
            .observe(&planned.fault, planned.until + delay, inject(Edge::Begin, "inject"))
            .await;
        if let Some(effect) = effect.clone() {
            report(self.now(), Event::Effect { text: text.clone(), effect });
        }
        match planned.fault {
            Fault::Node { node, what: NodeFault::Join {} } => {
                self.absent.lock().remove(&node);
            }
            Fault::Node { node, what: NodeFault::Leave {} | NodeFault::Remove {} } => {
                self.absent.lock().insert(node);
            }
            _ => {}
        }
        self.wait_until(planned.until + delay).await;
        if inject(Edge::End, "heal").await {
            report(self.now(), Event::Fault { text: text.clone(), edge: Edge::End });
        }
        let (id, kind, ended) = (planned.id, planned.fault.kind().to_owned(), self.now());
        let nodes = planned.fault.impaired();
        self.history.lock().faults.push(FaultWindow {
            id,
            kind,
            text,
            nodes,
            began,
            ended,
            effect,
        });
        let mut delay = self.delay.lock();
        *delay = (*delay).max(ended - planned.until);
        self.pending.send_modify(|pending| {
            pending.remove(&id);
        });
    }

    /// Runs `injection` and looks for the effect of its fault, which is planned to last until
    /// `until`. The probes start at once, because one command may both begin and end a fault.
    async fn observe(
        &self,
        fault: &Fault,
        until: Micros,
        injection: impl Future<Output = bool>,
    ) -> Option<FaultEffect> {
        let deadline = OnceLock::new();
        let injection = async {
            injection.await;
            deadline.get_or_init(|| until.max(self.now() + SHOWS_WITHIN));
        };
        let effect = async {
            let give_up = || deadline.get().is_some_and(|deadline| self.now() >= *deadline);
            let (observer, mut stop) = (self.observer.as_ref()?, self.stop.subscribe());
            tokio::select! {
                effect = observer.watch(fault, give_up) => Some(effect),
                _ = stop.wait_for(|stop| *stop) => None,
            }
        };
        tokio::join!(injection, effect).1
    }

    async fn report_each_second(&self, report: Report<'_>, event: impl Fn() -> Event) {
        let mut seconds = interval(Duration::from_secs(1));
        loop {
            seconds.tick().await;
            report(self.now(), event());
        }
    }

    async fn sample_wan(&self, injector: &dyn Injector) {
        let (mut ticks, mut before) = (interval(WAN_SAMPLE_EVERY), injector.wan_bytes());
        loop {
            ticks.tick().await;
            let at = self.now();
            for ((from, to), total) in injector.wan_bytes() {
                let bytes = total.saturating_sub(before.insert((from, to), total).unwrap_or(0));
                self.history.lock().wan.push(WanSample { at, from, to, bytes });
            }
        }
    }

    fn calls(&self) -> Event {
        let [succeeded, failed] =
            [&self.succeeded, &self.failed].map(|it| it.load(Ordering::Relaxed));
        Event::Calls { succeeded, failed }
    }

    /// Starts the clients, spread over the datacenters, and the lag probes.
    fn start_clients(self: &Arc<Self>, seed: u64) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let dcs = self.scenario.shape.topology().dcs().iter();
        let dcs = Vec::from_iter(dcs.filter(|dc| !self.members(Some(dc.id)).is_empty()));
        for (number, dc) in (0..self.scenario.workload.clients).zip(dcs.iter().cycle()) {
            let draw = Streams::new(seed).draw(Purpose::Client(number));
            tasks.spawn(client::run(Arc::clone(self), dc.id, draw));
        }
        for (from, to) in dcs.iter().flat_map(|from| dcs.iter().map(|to| (from.id, to.id))) {
            if from != to {
                tasks.spawn(lag::probe(Arc::clone(self), from, to));
            }
        }
        tasks
    }
}

pub(super) async fn run(
    experiment: &Experiment,
    start: Start,
    injector: &dyn Injector,
    mut interrupt: watch::Receiver<bool>,
    report: Report<'_>,
) -> History {
    let observer = match injector.needs_verification() {
        true => Some(Observer::new(&experiment.nodes, &experiment.schedule).await),
        false => None,
    };
    let run = Arc::new(Run::new(experiment, start, observer));
    let phases = async {
        let mut clients = run.start_clients(experiment.seed);
        let faults = experiment.schedule.planned().iter();
        let faults = join_all(faults.map(|planned| run.fault(planned, injector, report)));
        tokio::select! {
            _ = async { tokio::join!(faults, run.wait_for_turn(run.scenario.sim)) } => {}
            () = run.report_each_second(report, || run.calls()) => {}
        }
        run.stop.send_replace(true);
        // Calls in flight must end, or the history would lack writes that reads can show.
        while let Some(ended) = clients.join_next().await {
            if let Err(error) = ended {
                run.abort(format!("a client failed: {error}"));
            }
        }
        run.history.lock().healed = run.now();
        if run.history.lock().incomplete.is_none() {
            report(run.now(), Event::Converging(run.objects.lock().all().len()));
            let read = AtomicU64::new(0);
            let progress = || Event::Read(read.load(Ordering::Relaxed));
            tokio::select! {
                () = converge::wait(&run, &read) => {}
                () = run.report_each_second(report, progress) => {}
            }
        }
    };
    let interrupted = async {
        if interrupt.wait_for(|interrupted| *interrupted).await.is_ok() {
            run.abort("interrupted".to_owned());
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = phases => {}
        () = interrupted => {}
        () = run.sample_wan(injector) => {}
    }
    let mut history = std::mem::take(&mut *run.history.lock());
    history.faults.sort_by_key(|fault| fault.id);
    history
}
