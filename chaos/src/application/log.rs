//! What all connections of the application have in common: its finished requests.

use std::time::Duration;

use meridian_types::NodeId;
use tokio::time::Instant;

use super::ShowSortKey;
use super::grants::{Context, Grants};
use super::journal::{Journal, Timeline};
use super::tap::Scripts;
use crate::history::{Exchange, FindingKind, Findings, Gap};
use crate::live::Start;

/// The most requests that are recorded, which bounds memory.
const MAX_REQUESTS: usize = 2_000_000;

/// The kinds of findings that need the taps.
pub(crate) const TAPPED: [FindingKind; 4] = [
    FindingKind::DiscardedWrites,
    FindingKind::DoubleGrants,
    FindingKind::UndoneDeletes,
    FindingKind::RepeatedWrites,
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Finished {
    pub(super) operation: &'static str,
    pub(super) node: NodeId,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) error: Option<&'static str>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(super) requests: Vec<Finished>,
    dropped: u64,
    pub(super) grants: Grants,
    pub(crate) journal: Journal,
    pub(super) scripts: Scripts,
    /// Whether writes can conflict, so that the process of each connection must be found.
    pub(crate) needs_processes: bool,
    /// Connections whose bytes could not be decoded.
    pub(super) unreadable: u64,
    /// Requests that are changing the schema.
    pub(super) schema_changes: u32,
    /// When and where the last of them ended, until the run has dealt with it.
    pub(super) schema_changed: Option<(Instant, NodeId)>,
}

impl Log {
    pub(super) fn push(&mut self, request: Finished) {
        match self.requests.len() < MAX_REQUESTS {
            true => self.requests.push(request),
            false => self.dropped += 1,
        }
    }

    /// Forgets the requests so far, but not the conditional writes among them.
    pub(crate) fn restart(&mut self) {
        (self.requests, self.dropped, self.schema_changed) = (Vec::new(), 0, None);
        self.journal.restart();
    }

    /// The node through which the application changed the schema, once it has stopped doing so.
    pub(crate) fn take_schema_change(&mut self, quiet: Duration) -> Option<NodeId> {
        let is_idle = self.schema_changes == 0;
        self.schema_changed.take_if(|(at, _)| is_idle && at.elapsed() >= quiet).map(|it| it.1)
    }

    pub(crate) fn exchanges(&self, start: &Start) -> Vec<Exchange> {
        let exchange = |&Finished { operation, node, began, ended, error }: &Finished| Exchange {
            operation,
            node,
            began: start.at(began),
            ended: start.at(ended),
            error,
        };
        self.requests.iter().map(exchange).collect()
    }

    /// See [`Grants::doubles`].
    pub(crate) fn doubles(
        &self,
        timeline: &Timeline<'_>,
        default_ttl: &dyn Fn(&str) -> Option<Duration>,
        has_siblings: &dyn Fn(&str) -> bool,
        show_sort_key: ShowSortKey,
    ) -> (Vec<Findings>, Vec<Gap>) {
        self.grants.doubles(&Context {
            journal: &self.journal,
            timeline,
            default_ttl,
            has_siblings,
            show_sort_key,
        })
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let mut add = |hides: &[FindingKind], text| gaps.push(Gap { hides: hides.to_vec(), text });
        if self.requests.is_empty() {
            let text = "the application sent no request to the addresses in its environment";
            add(&FindingKind::ALL, text.to_owned());
        }
        if self.dropped > 0 {
            add(
                &[],
                format!("{} requests after the first {MAX_REQUESTS} are missing", self.dropped),
            );
        }
        if self.unreadable > 0 {
            let text = format!("{} connections could not be decoded", self.unreadable);
            add(&TAPPED, text);
        }
        if self.journal.is_full() {
            add(&TAPPED, "there were too many writes to compare the later ones".to_owned());
        }
        if self.grants.is_full() {
            let text = "there were too many conditional writes to compare the later ones";
            add(&[FindingKind::DoubleGrants], text.to_owned());
        }
        gaps
    }
}
