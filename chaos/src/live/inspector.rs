//! Finds out what a run did to the tables of the user's application.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_client::operations::{
    AlterTableSettingsRequest, AwaitReplicationRequest, Conflict, GetTableSettingsRequest,
    ListConflictsRequest,
};
use meridian_client::{Client, ClientError};
use meridian_types::{
    ConflictPolicy, ConsistencyLevel, NodeId, TableDef, TableName, TableSettings,
};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Experiment, Start};
use crate::application::{ClientLinks, Context, Log, shown, shown_key};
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
const MAX_WRITES_PER_KEY: usize = 8;
const MAX_GAPS: usize = 64;

/// The kinds of findings that a table's conflicts give.
const LISTED: [FindingKind; 3] =
    [FindingKind::DiscardedWrites, FindingKind::UnresolvedSiblings, FindingKind::FailedMerges];

/// See the module. The application's tables are those that appear after this was made.
pub struct Inspector<'a> {
    experiment: &'a Experiment,
    /// `None` on a user's cluster, whose requests are not seen and whose settings are not changed.
    log: Option<Arc<Mutex<Log>>>,
    others: BTreeSet<TableName>,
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
    ) -> Result<Self, ClientError> {
        let log = links.map(|links| Arc::clone(&links.log));
        let mut this = Self { experiment, log, others: BTreeSet::new(), found: Mutex::default() };
        let (_, tables) = this.any_node().await?.list_tables().await?;
        this.others = tables.into_iter().map(|table| table.name).collect();
        if this.log.is_none() {
            let text = "with --cluster, the run does not see the application's requests, and \
                        examines only the tables that are created during the run";
            this.gap(&[FindingKind::DoubleGrants], text.to_owned());
        }
        Ok(this)
    }

    /// Prepares the tables of the setup step, and waits until all datacenters have its writes.
    pub async fn prepare(&self) {
        let prepared = async {
            let node = self.any_node().await?;
            self.keep_discarded(node).await?;
            await_replication(node).await
        };
        self.in_time("prepare the tables of the setup step", prepared).await;
        self.log.iter().for_each(|log| log.lock().restart());
    }

    /// Prepares the tables that the application creates while it runs.
    pub async fn follow_schema(&self) -> Infallible {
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
    pub async fn examine(&self, start: &Start) {
        let replicated = async { await_replication(self.any_node().await?).await };
        self.in_time("wait for the application's writes to replicate", replicated).await;
        let listed = async {
            let node = self.any_node().await?;
            Ok((node, self.tables(node).await?))
        };
        let Some((node, tables)) = self.in_time("list the tables", listed).await else { return };
        self.compare_grants(&tables, start);
        if tables.is_empty() && self.log.is_none() {
            self.gap(&LISTED, "no table was created during the run".to_owned());
        }
        for table in &tables {
            let action = format!("count all conflicts of table {}", table.name);
            self.in_time(&action, self.list_conflicts(node, table, start)).await;
        }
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
        tables.retain(|table| !self.others.contains(&table.name));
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
                let table = table.name.to_string();
                let mut request = AlterTableSettingsRequest { table, ..Default::default() };
                request.set.insert(name.to_owned(), KEEP_DISCARDED.to_owned());
                node.admin(&request).await?;
            }
        }
        Ok(())
    }

    fn compare_grants(&self, tables: &[TableDef], start: &Start) {
        let Some(log) = &self.log else { return };
        let topology = self.experiment.scenario.shape.topology();
        let datacenter =
            |node: NodeId| topology.dc_of(node).and_then(|dc| topology.dc_name(dc)).unwrap_or("");
        let default_ttl = |name: &str| {
            let table = tables.iter().find(|table| table.name.to_string() == name)?;
            table.options.default_ttl_ms.map(Duration::from_millis)
        };
        let context = Context { start, datacenter: &datacenter, default_ttl: &default_ttl };
        let doubles = log.lock().grants.doubles(&context);
        self.found.lock().findings.extend(doubles.into_iter().take(MAX_TABLES));
    }

    async fn list_conflicts(
        &self,
        node: &Client,
        table: &TableDef,
        start: &Start,
    ) -> Result<(), ClientError> {
        if policy_and_settings(node, table).await?.0 == ConflictPolicy::Typed {
            return Ok(());
        }
        let (name, mut request) = (table.name.to_string(), ListConflictsRequest::default());
        request.table.clone_from(&name);
        request.consistency = ConsistencyLevel::EachQuorum.to_string();
        let mut keys = 0;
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
            for conflict in &page.conflicts {
                keys += 1;
                self.add(&name, finding(conflict, table, start));
            }
            request.cursor = page.next;
            if request.cursor.is_none() {
                return Ok(());
            } else if keys >= MAX_KEYS_PER_TABLE {
                self.gap(&[], format!("table {name} has more conflicts than the {keys} counted"));
                return Ok(());
            }
        }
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
            "the application sent its requests from {} to {}, when no fault was active",
            duration(first),
            duration(last)
        ),
    })
}

async fn await_replication(node: &Client) -> Result<(), ClientError> {
    let (mut request, began) = (AwaitReplicationRequest::default(), tokio::time::Instant::now());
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

fn finding(conflict: &Conflict, table: &TableDef, start: &Start) -> (FindingKind, Finding) {
    let bytes = |base64: &String| STANDARD.decode(base64).unwrap_or_default();
    let (kind, mut reason) = match conflict.kind.as_str() {
        "discarded" => (FindingKind::DiscardedWrites, String::new()),
        "merge_failed" => {
            let function = table.options.merge.as_ref().map_or("", |merge| &merge.function);
            let why = shown(conflict.reason.as_bytes());
            (FindingKind::FailedMerges, format!("function `{function}`: {why}"))
        }
        _ => (FindingKind::UnresolvedSiblings, String::new()),
    };
    if let all @ 1.. = conflict.versions.len().saturating_sub(MAX_WRITES_PER_KEY) {
        reason = format!("{reason} ({all} older writes are not shown)").trim_start().to_owned();
    }
    let writes = conflict.versions.iter().take(MAX_WRITES_PER_KEY).map(|version| FoundWrite {
        fate: match (kind, version.number) {
            (FindingKind::DiscardedWrites, 1) => "current",
            (FindingKind::DiscardedWrites, _) => "discarded",
            _ => "sibling",
        }
        .to_owned(),
        datacenter: version.datacenter.clone(),
        at_us: version.written_ms.and_then(|ms| ms.checked_sub(start.wall.0)?.checked_mul(1_000)),
        value: version.value_base64.as_ref().map(|value| shown(&bytes(value))),
        difference: shown(version.difference.as_bytes()),
    });
    let sort_key = conflict.sort_key_base64.as_ref().map(bytes);
    let key = shown_key(&bytes(&conflict.key_base64), sort_key.as_deref());
    (kind, Finding { key, reason, writes: writes.collect() })
}

#[cfg(test)]
mod tests {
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
