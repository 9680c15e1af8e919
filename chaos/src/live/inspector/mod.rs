//! Finds out what a run did to the tables of the user's application.

mod arrivals;
mod conflict;
mod doubts;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use meridian_client::operations::{
    AlterTableSettingsRequest, AwaitReplicationRequest, Conflict, GetTableSettingsRequest,
    ListConflictsRequest,
};
use meridian_client::{Client, ClientError};
use meridian_service::{MergeFunctions, ModuleState};
use meridian_types::{
    ConflictPolicy, ConsistencyLevel, Strength, TableDef, TableName, TableSettings,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::conflict::{bytes, finding, key_of};
use self::doubts::Doubts;
use super::{Experiment, Start};
use crate::application::{
    ADVICE, ClientLinks, Damage, Discarded, Journal, Key, Log, Loss, ShowSortKey, TAPPED, Timeline,
    Unrecorded, shown, shown_key,
};
use crate::history::{
    Application, Exchange, FaultWindow, Finding, FindingKind, Findings, FoundWrite, Gap,
};
use crate::report::duration;

/// Longer than any run.
const KEEP_DISCARDED: &str = "7d";

/// Concurrent changes of a table's settings replace each other, so the run makes its own only when
/// the application has made none for this long.
const SCHEMA_QUIET: Duration = Duration::from_millis(250);

const POLL: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(500);

const MAX_TABLES: usize = 256;
const MAX_KEYS_PER_TABLE: u64 = 10_000;
const MAX_GAPS: usize = 64;

/// The kinds of findings that a table's conflicts give.
const LISTED: [FindingKind; 3] =
    [FindingKind::DiscardedWrites, FindingKind::UnresolvedSiblings, FindingKind::FailedMerges];

/// See the module. The application's tables are those that it creates or writes.
pub struct Inspector<'a> {
    experiment: &'a Experiment,
    /// `None` on a user's cluster, whose requests are not seen and whose settings are not changed.
    log: Option<Arc<Mutex<Log>>>,
    others: BTreeSet<TableName>,
    /// When the run last gave each table `keep_discarded`.
    kept_since: Mutex<BTreeMap<TableName, Instant>>,
    show_sort_key: ShowSortKey,
    found: Mutex<Application>,
}

impl<'a> Inspector<'a> {
    /// Call this after the run has created its own tables, and before the application starts.
    ///
    /// # Errors
    /// No node lists the tables.
    pub async fn new(
        experiment: &'a Experiment,
        links: Option<&ClientLinks>,
        show_sort_key: ShowSortKey,
    ) -> Result<Self, ClientError> {
        let log = links.map(|links| Arc::clone(&links.log));
        let mut this = Self {
            experiment,
            log,
            others: BTreeSet::new(),
            kept_since: Mutex::default(),
            show_sort_key,
            found: Mutex::default(),
        };
        let node = this.any_node().await?;
        let (_, tables) = node.list_tables().await?;
        this.others = tables.iter().map(|table| table.name.clone()).collect();
        if let Some(log) = &this.log {
            let topology = experiment.scenario.shape.topology();
            log.lock().needs_processes = topology.nodes().len() > 1;
        } else {
            let text = "with --cluster, the run does not see the application's requests, and \
                        examines only the tables that are created during the run";
            this.gap(&TAPPED, text.to_owned());
            this.note_older_tables(node, &tables).await;
        }
        Ok(this)
    }

    /// The application may leave siblings in a table of the user's cluster that is not examined.
    async fn note_older_tables(&self, node: &Client, tables: &[TableDef]) {
        let is_own = |name: &TableName| {
            *name == self.experiment.probes
                || self.experiment.tables.iter().any(|it| it.name == *name)
        };
        for table in tables.iter().filter(|it| !is_own(&it.name)) {
            let policy = policy_and_settings(node, table).await.map(|it| it.0);
            if !matches!(policy, Ok(ConflictPolicy::Lww | ConflictPolicy::Typed)) {
                let text = format!(
                    "table {} can have siblings, but is older than the run and is not examined; \
                     {ADVICE}",
                    table.name
                );
                self.gap(&LISTED, text);
                break;
            }
        }
    }

    /// Prepares the tables of the setup step, and waits until all datacenters have its writes.
    pub async fn prepare(&self) {
        let prepared = async {
            let node = self.any_node().await?;
            self.keep_discarded(node).await?;
            await_replication(node, AwaitReplicationRequest::default()).await
        };
        self.in_time("prepare the tables of the setup step", prepared).await;
        self.log.iter().for_each(|log| log.lock().restart());
    }

    /// Follows the application's tables and the replication of its writes while it runs.
    pub async fn follow(&self) -> Infallible {
        tokio::join!(self.follow_schema(), self.follow_arrivals());
        std::future::pending().await
    }

    /// Prepares the tables that the application creates.
    async fn follow_schema(&self) {
        let mut changed_on = None;
        loop {
            sleep(POLL).await;
            let change =
                self.log.as_ref().and_then(|it| it.lock().take_schema_change(SCHEMA_QUIET));
            changed_on = change.or(changed_on);
            let mut nodes = self.experiment.nodes.iter();
            let Some(node) = nodes.find(|node| Some(node.id) == changed_on) else { continue };
            if self.keep_discarded(&node.setup).await.is_ok() {
                changed_on = None;
            } else {
                let text = "a fault delayed `keep_discarded` on a new table; create it in --setup";
                self.gap(&[FindingKind::DiscardedWrites], text.to_owned());
                sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Waits until all datacenters have the application's writes, and then collects the findings.
    pub async fn examine(&self, start: &Start, faults: &[FaultWindow]) {
        let everything = AwaitReplicationRequest::default();
        let replicated = async { await_replication(self.any_node().await?, everything).await };
        self.in_time("wait for the application's writes to replicate", replicated).await;
        let listed = async {
            let node = self.any_node().await?;
            let mut tables = Vec::new();
            for table in self.tables(node).await? {
                tables.push((policy_and_settings(node, &table).await?.0, table));
            }
            Ok((node, tables))
        };
        let Some((node, tables)) = self.in_time("list the tables", listed).await else { return };
        let timeline = self.timeline(start, faults);
        self.log.iter().for_each(|log| self.compare_requests(&log.lock(), &tables, &timeline));
        if tables.is_empty() && self.log.is_none() {
            self.gap(&LISTED, "no table was created during the run".to_owned());
        }
        for (policy, table) in &tables {
            let action = format!("count all conflicts of table {}", table.name);
            self.in_time(&action, self.examine_table(node, table, *policy, &timeline)).await;
        }
    }

    fn timeline<'b>(&'b self, start: &'b Start, faults: &[FaultWindow]) -> Timeline<'b> {
        let windows = faults.iter().filter_map(|window| {
            let planned =
                self.experiment.schedule.planned().iter().find(|it| it.id == window.id)?;
            let [began, ended] =
                [window.began, window.ended].map(|at| start.instant + Duration::from_micros(at.0));
            Some((&planned.fault, began, ended))
        });
        Timeline::new(start, self.experiment.scenario.shape.topology(), windows.collect())
    }

    /// The requests and findings so far. The caller adds the steps.
    #[must_use]
    pub fn finish(self, start: &Start, faults: &[FaultWindow]) -> Application {
        let mut application = self.found.into_inner();
        if let Some(log) = self.log.as_ref().map(|log| log.lock()) {
            application.requests = log.exchanges(start);
            application.gaps.extend(log.gaps());
        }
        application.gaps.extend(missed_faults(&application.requests, faults));
        application
    }

    async fn in_time<T>(
        &self,
        action: &str,
        step: impl Future<Output = Result<T, ClientError>>,
    ) -> Option<T> {
        let heal = self.experiment.scenario.heal;
        let why = match timeout(Duration::from_micros(heal.0), step).await {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("it took longer than `heal` ({heal})"),
        };
        self.gap(&FindingKind::ALL, format!("cannot {action}: {why}"));
        None
    }

    fn gap(&self, hides: &[FindingKind], text: String) {
        let gaps = &mut self.found.lock().gaps;
        if gaps.len() >= MAX_GAPS {
            let text = "further gaps are not listed".to_owned();
            gaps[MAX_GAPS - 1] = Gap { hides: FindingKind::ALL.into(), text };
        } else if gaps.iter().all(|gap| gap.text != text) {
            gaps.push(Gap { hides: hides.to_vec(), text });
        }
    }

    /// Some nodes have not joined yet, or have left for good.
    async fn any_node(&self) -> Result<&'a Client, ClientError> {
        let nodes = &self.experiment.nodes;
        for node in nodes {
            if node.probe.list_tables().await.is_ok() {
                return Ok(&node.setup);
            }
        }
        // A topology has at least one node.
        nodes[0].setup.list_tables().await.map(|_| &nodes[0].setup)
    }

    async fn tables(&self, node: &Client) -> Result<Vec<TableDef>, ClientError> {
        let (_, mut tables) = node.list_tables().await?;
        // The nodes create the Redis databases themselves.
        let is_written = |name: &TableName| {
            self.log.as_ref().is_some_and(|log| log.lock().journal.has_table(&name.to_string()))
        };
        tables.retain(|table| !self.others.contains(&table.name) || is_written(&table.name));
        if tables.len() > MAX_TABLES {
            tables.truncate(MAX_TABLES);
            self.gap(&LISTED, format!("only the first {MAX_TABLES} tables are examined"));
        }
        Ok(tables)
    }

    async fn keep_discarded(&self, node: &Client) -> Result<(), ClientError> {
        if self.log.is_none() {
            return Ok(());
        }
        for table in self.tables(node).await? {
            let (policy, settings) = policy_and_settings(node, &table).await?;
            let name = TableSettings::KEEP_DISCARDED;
            if policy == ConflictPolicy::Lww && !settings.contains_key(name) {
                let mut request = AlterTableSettingsRequest {
                    table: table.name.to_string(),
                    ..Default::default()
                };
                request.set.insert(name.to_owned(), KEEP_DISCARDED.to_owned());
                node.admin(&request).await?;
                self.kept_since.lock().insert(table.name, Instant::now());
            }
        }
        Ok(())
    }

    /// What the requests show without the tables' records.
    fn compare_requests(
        &self,
        log: &Log,
        tables: &[(ConflictPolicy, TableDef)],
        timeline: &Timeline<'_>,
    ) {
        let table = |name: &str| tables.iter().find(|(_, table)| table.name.to_string() == name);
        let default_ttl =
            |name: &str| table(name)?.1.options.default_ttl_ms.map(Duration::from_millis);
        let has_siblings =
            |name: &str| table(name).is_some_and(|it| it.0 == ConflictPolicy::Siblings);
        let (doubles, gaps) =
            log.doubles(timeline, &default_ttl, &has_siblings, self.show_sort_key);
        // A table can have both kinds.
        self.found.lock().findings.extend(doubles.into_iter().take(2 * MAX_TABLES));
        let mut doubts = Doubts::default();
        log.journal.repeats(timeline).for_each(|damage| self.report(damage, &mut doubts));
        for gap in gaps.into_iter().chain(log.journal.unread(timeline)).chain(doubts.gaps()) {
            self.gap(&gap.hides, gap.text);
        }
        for name in log.journal.shared_tables(timeline).iter().filter(|it| table(it).is_none()) {
            let name = shown(name.as_bytes());
            let text =
                format!("table {name} was not examined; do not drop it before the verify step");
            self.gap(&[FindingKind::DiscardedWrites, FindingKind::UndoneDeletes], text);
        }
    }

    async fn examine_table(
        &self,
        node: &Client,
        table: &TableDef,
        policy: ConflictPolicy,
        timeline: &Timeline<'_>,
    ) -> Result<(), ClientError> {
        let name = table.name.to_string();
        let (is_typed, mut doubts) = (policy == ConflictPolicy::Typed, Doubts::default());
        let listed = match is_typed {
            true => BTreeMap::new(),
            false => self.list_conflicts(node, table, timeline, &mut doubts).await?,
        };
        if let Some(log) = &self.log {
            let has_lattice = has_lattice(node, table).await?;
            let has_siblings = policy == ConflictPolicy::Siblings;
            let recorded = BTreeSet::from_iter(listed.keys().cloned());
            let default_ttl = table.options.default_ttl_ms.map(Duration::from_millis);
            let kept_since = self.kept_since.lock().get(&table.name).copied();
            let kept_since = kept_since.max(log.lock().journal.last_truncation(&name));
            let table = Unrecorded {
                table: &name,
                is_typed,
                has_siblings,
                has_lattice,
                recorded: &recorded,
                default_ttl,
                kept_since,
                listed: Instant::now(),
            };
            for damage in log.lock().journal.losses(table, timeline) {
                let is_listed = !has_siblings && damage.kind == FindingKind::DiscardedWrites;
                match listed.get(&damage.key).filter(|_| is_listed) {
                    Some(Loss::Certain) if damage.loss == Loss::Certain => self.complete(damage),
                    Some(loss) if *loss > Loss::Harmless && damage.loss < Loss::Certain => {}
                    _ => self.report(damage, &mut doubts),
                }
            }
        }
        doubts.gaps().for_each(|gap| self.gap(&gap.hides, gap.text));
        Ok(())
    }

    fn report(&self, Damage { table, key, kind, loss, finding }: Damage, doubts: &mut Doubts) {
        let (table, key) = (shown(table.as_bytes()), self.shown(&key));
        match loss {
            Loss::Certain => self.add(&table, (kind, Finding { key, ..finding })),
            _ => doubts.add(&table, kind, loss, key),
        }
    }

    /// Adds a lost write that left no record to the finding about the recorded ones of its key.
    fn complete(&self, Damage { table, kind, finding, .. }: Damage) {
        let all = &mut self.found.lock().findings;
        let all = all.iter_mut().filter(|it| it.kind == kind && it.table == table);
        let mut examples = all.flat_map(|it| &mut it.examples);
        let Some(known) = examples.find(|it| it.key_hash == finding.key_hash) else {
            return;
        };
        let is_new = |write: &FoundWrite| {
            let is_same =
                |it: &FoundWrite| (&it.datacenter, &it.value) == (&write.datacenter, &write.value);
            !known.writes.iter().any(is_same)
        };
        let new = Vec::from_iter(finding.writes.into_iter().filter(is_new));
        if new.iter().any(|it| it.fate == "discarded") {
            // Both lists begin with the latest writes.
            known.writes.splice(1..1, new);
            known.cause = finding.cause.or(known.cause);
            known.reason = format!("{} {}", finding.reason, known.reason).trim().to_owned();
        }
    }

    fn shown(&self, (key, sort_key): &Key) -> String {
        shown_key(key, sort_key.as_deref(), self.show_sort_key)
    }

    /// Reports the conflicts that are damage, and returns the verdicts on all.
    async fn list_conflicts(
        &self,
        node: &Client,
        table: &TableDef,
        timeline: &Timeline<'_>,
        doubts: &mut Doubts,
    ) -> Result<BTreeMap<Key, Loss>, ClientError> {
        let (name, mut request) = (table.name.to_string(), ListConflictsRequest::default());
        request.table.clone_from(&name);
        request.consistency = ConsistencyLevel::EachQuorum.to_string();
        let (mut keys, mut verdicts) = (0, BTreeMap::new());
        loop {
            let page = node.admin(&request).await?;
            if page.counts_only || !page.unreachable.is_empty() {
                let why = match page.counts_only {
                    true => "it has no `keep_discarded`".to_owned(),
                    false => format!("{} did not answer", page.unreachable.join(", ")),
                };
                let text = format!("discarded writes of table {name} may be missing: {why}");
                self.gap(&[FindingKind::DiscardedWrites], text);
            }
            for mut conflict in page.conflicts {
                keys += 1;
                let key = key_of(&conflict);
                let (loss, winners) = self.drop_own_overwrites(&name, &mut conflict, timeline);
                let shown = self.shown(&key);
                match loss {
                    Loss::Harmless => {}
                    Loss::Certain => {
                        self.add(&name, finding(&conflict, winners, shown, table, timeline.start));
                    }
                    loss => doubts.add(&name, FindingKind::DiscardedWrites, loss, shown),
                }
                verdicts.insert(key, loss);
            }
            request.cursor = page.next;
            if request.cursor.is_none() {
                return Ok(verdicts);
            } else if keys >= MAX_KEYS_PER_TABLE {
                // Those that were counted may all have been harmless.
                self.gap(
                    &LISTED,
                    format!("table {name} has more conflicts than the {keys} counted"),
                );
                return Ok(verdicts);
            }
        }
    }

    /// Removes the discarded writes that their own clients replaced. Returns the verdict on the
    /// rest, and for each remaining version the write to which it lost.
    fn drop_own_overwrites(
        &self,
        table: &str,
        conflict: &mut Conflict,
        timeline: &Timeline<'_>,
    ) -> (Loss, Vec<Option<FoundWrite>>) {
        if conflict.kind != "discarded" {
            return (Loss::Certain, Vec::new());
        }
        let (log, empty) = (self.log.as_ref().map(|log| log.lock()), Journal::default());
        let journal = log.as_ref().map_or(&empty, |log| &log.journal);
        let current_ms =
            conflict.versions.iter().find(|it| it.number == 1).and_then(|it| it.written_ms);
        let ((key, sort_key), mut worst, mut winners) =
            (key_of(conflict), Loss::Harmless, Vec::new());
        conflict.versions.retain(|version| {
            if version.number == 1 {
                winners.push(None);
                return true;
            }
            let value = version.value_base64.as_deref().map(bytes);
            let discarded = Discarded {
                table,
                key: &key,
                sort_key: sort_key.as_deref(),
                datacenter: &version.datacenter,
                value: value.as_deref(),
                written_ms: version.written_ms.unwrap_or(0),
                current_ms,
                skew: Duration::from_micros(self.experiment.skew.0),
            };
            let (loss, winner) = discarded.judge(journal, timeline);
            worst = worst.max(loss);
            winners.extend((loss != Loss::Harmless).then_some(winner));
            loss != Loss::Harmless
        });
        (worst, winners)
    }

    fn add(&self, table: &str, (kind, finding): (FindingKind, Finding)) {
        let all = &mut self.found.lock().findings;
        let known = all.iter().position(|it| it.kind == kind && it.table == table);
        let at = known.unwrap_or(all.len());
        all.extend(known.is_none().then(|| Findings::new(kind, table)));
        all[at].add(finding);
    }
}

/// An application that starts late or ends early has not been tested.
fn missed_faults(requests: &[Exchange], faults: &[FaultWindow]) -> Option<Gap> {
    let first = requests.iter().map(|request| request.began).min()?;
    let last = requests.iter().map(|request| request.ended).max()?;
    let is_missed = |fault: &FaultWindow| fault.ended < first || last < fault.began;
    (!faults.is_empty() && faults.iter().all(is_missed)).then(|| Gap {
        hides: FindingKind::ALL.into(),
        text: format!(
            "the application sent its requests from {} to {}, when no fault was active; keep it \
             sending until the faults have ended, or move them with `at` in the scenario",
            duration(first),
            duration(last)
        ),
    })
}

async fn await_replication(
    node: &Client,
    mut request: AwaitReplicationRequest,
) -> Result<(), ClientError> {
    let began = Instant::now();
    while !node.admin(&request).await?.complete {
        sleep(POLL).await;
        request.age_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    }
    Ok(())
}

/// The policy is that of the items in a table with sort keys.
async fn policy_and_settings(
    node: &Client,
    table: &TableDef,
) -> Result<(ConflictPolicy, BTreeMap<String, String>), ClientError> {
    let request = GetTableSettingsRequest { table: table.name.to_string() };
    let settings = BTreeMap::from_iter(node.admin(&request).await?.settings);
    let of_items = settings.get(TableSettings::SORT_KEY).and_then(|policy| policy.parse().ok());
    Ok((of_items.unwrap_or(table.options.policy), settings))
}

/// Whether a table has a merge function for which two equal values mean the same as one.
async fn has_lattice(node: &Client, table: &TableDef) -> Result<bool, ClientError> {
    let Some(merge) = &table.options.merge else { return Ok(false) };
    if let Some(builtin) = meridian_merge::builtin(&merge.function) {
        return Ok(builtin.strength == Strength::Lattice);
    }
    let functions = node.merge_functions(MergeFunctions::List).await?;
    let own = functions.iter().filter(|it| it.name == merge.function);
    let mut active = own.flat_map(|it| &it.modules).filter(|it| it.state == ModuleState::Active);
    Ok(active.any(|it| it.strength == Strength::Lattice))
}

#[cfg(test)]
mod tests {
    use meridian_types::NodeId;

    use super::*;
    use crate::history::FaultId;
    use crate::sim::Micros;

    #[test]
    fn an_application_that_met_no_fault_has_not_been_tested() {
        let [began, ended] = [2, 4].map(Micros::from_secs);
        let (kind, text, nodes) = Default::default();
        let faults =
            [FaultWindow { id: FaultId(1), kind, text, nodes, began, ended, effect: None }];
        let missed = |seconds: [u64; 2]| {
            let request =
                |at| Exchange { operation: "", node: NodeId(1), began: at, ended: at, error: None };
            missed_faults(&seconds.map(Micros::from_secs).map(request), &faults).is_some()
        };
        assert_eq!([[0, 1], [5, 6], [1, 3], [1, 5]].map(missed), [true, true, false, false]);
    }
}
