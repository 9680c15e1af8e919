//! The commands of one datacenter are linearizable, whatever their clients were told.
//!
//! So no increment returns a number twice, one `SET NX` wins, a member is popped once, and a
//! transaction is one step. A call with an unknown outcome runs whole at any later time, or never.
//! Only reads may lag behind a transaction across slots; see [`earliest`].
//! The search is Wing and Gong's, with Lowe's cache of visited configurations.
//!
//! It applies to objects whose writes all reach a local majority in one datacenter.
//! Excused: objects with too many unknown outcomes to search.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{ConflictPolicy, ConsistencyLevel};

use super::model::State;
use super::{Anomaly, Report, TableFacts, Treatment, acknowledged};
use crate::history::{Call, Command, Op, Reply};
use crate::sim::Micros;

/// Configurations of one object that are visited, at most. Most objects need under a hundred.
const MAX_VISITS: usize = 50_000;

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let Some(home) = calls.iter().find(|call| !call.only_reads()).map(|call| call.dc) else {
        report.coverage.count(Treatment::Exempt, acknowledged(calls));
        return Ok(());
    };
    let is_ordered = |command: &Command| match command.op {
        Op::AssignUntil(..) | Op::Expire(_) | Op::Update(_) | Op::CompareAndSet(..) => false,
        // A put that adds a sibling has no order.
        Op::Assign(..) => table.policy != ConflictPolicy::Siblings,
        _ => true,
    };
    let treatment = |call: &Call| {
        let applies = call.dc == home && !call.is_serial() && call.commands.iter().all(is_ordered);
        if call.is_final || applies && table.overlaps(call, ConsistencyLevel::LocalQuorum, home) {
            Treatment::Judged
        } else if applies && !table.is_durable(call) {
            Treatment::BELOW_QUORUM
        } else {
            Treatment::Exempt
        }
    };
    // One write outside the order can explain any reply.
    for skipped in [Treatment::Exempt, Treatment::BELOW_QUORUM] {
        if calls.iter().any(|call| !call.only_reads() && treatment(call) == skipped) {
            report.coverage.count(skipped, acknowledged(calls));
            return Ok(());
        }
    }
    let mut search = Search { acknowledged: Vec::new(), unknown: Vec::new() };
    for &call in calls {
        match (&call.result, treatment(call)) {
            (Ok(replies), Treatment::Judged) => search.acknowledged.push(Answered {
                call,
                replies,
                earliest: earliest(call, calls),
            }),
            (Ok(_), skipped) => report.coverage.count(skipped, 1),
            (Err(_), _) => search.unknown.extend((!call.only_reads()).then_some(call)),
        }
    }
    search.acknowledged.sort_by_key(|it| it.earliest);
    report.checked += search.acknowledged.len() as u64;
    let result = search.run(report);
    report.coverage.count(result.unwrap_or(Treatment::Judged), search.acknowledged.len());
    result.map(drop)
}

/// The earliest time at which a call can stand in the order.
///
/// The slots of a transaction change one after another, and reads do not wait for that. A read may
/// therefore precede any transaction across slots that was not acknowledged when the read began.
fn earliest(call: &Call, calls: &[&Call]) -> Micros {
    if call.is_final || !call.only_reads() {
        return call.began;
    }
    let open = calls.iter().filter(|it| it.result.is_err() || it.ended >= call.began);
    let open = open.filter(|it| !it.only_reads() && Command::cross_slots(&it.commands));
    open.map(|it| it.began).fold(call.began, Micros::min)
}

struct Answered<'a> {
    call: &'a Call,
    replies: &'a [Reply],
    earliest: Micros,
}

struct Search<'a> {
    /// Sorted by their earliest times.
    acknowledged: Vec<Answered<'a>>,
    unknown: Vec<&'a Call>,
}

/// The calls that have been put in order, and their result.
#[derive(Clone, Default)]
struct Configuration {
    acknowledged: BTreeSet<usize>,
    unknown: BTreeSet<usize>,
    state: State,
}

enum Task {
    Visit(Configuration),
    /// No acknowledged call leads on from here, so try one with an unknown outcome.
    TryUnknown(Configuration),
}

impl<'a> Search<'a> {
    fn run(&self, report: &mut Report) -> Result<Treatment, Anomaly<'a>> {
        let mut visited: BTreeMap<_, Vec<BTreeSet<usize>>> = BTreeMap::new();
        let mut tasks = vec![Task::Visit(Configuration::default())];
        let (mut visits, mut stuck) = (0, None::<&Call>);
        while let Some(task) = tasks.pop() {
            let (Task::Visit(at) | Task::TryUnknown(at)) = &task;
            let Some(due) = self.due(at) else { return Ok(Treatment::Judged) };
            let at = match task {
                Task::Visit(at) => at,
                Task::TryUnknown(at) => {
                    tasks.extend(self.after_unknown(&at, due).into_iter().map(Task::Visit));
                    continue;
                }
            };
            // A configuration that has used fewer unknown calls can do all that this one can.
            let used = visited.entry((at.acknowledged.clone(), at.state.clone())).or_default();
            if used.iter().any(|used| used.is_subset(&at.unknown)) {
                continue;
            }
            used.push(at.unknown.clone());
            visits += 1;
            if visits > MAX_VISITS {
                report.excuse("too many outcomes are unknown");
                return Ok(Treatment::SEARCH_LIMIT);
            }
            stuck = stuck.filter(|stuck| stuck.ended >= due.ended).or(Some(due));
            let mut next = self.after_acknowledged(&at, due);
            // No order is better than one in which a read comes as early as it can.
            if let Some(read) = next.iter().position(|(call, _)| call.only_reads()) {
                tasks.push(Task::Visit(next.swap_remove(read).1));
                continue;
            }
            tasks.push(Task::TryUnknown(at));
            tasks.extend(next.into_iter().rev().map(|(_, next)| Task::Visit(next)));
        }
        let property = "the commands of one datacenter have one order";
        stuck.map_or(Ok(Treatment::Judged), |call| Err(Anomaly { property, call, cause: None }))
    }

    fn remaining<'b>(
        &'b self,
        at: &'b Configuration,
    ) -> impl Iterator<Item = (usize, &'b Answered<'a>)> {
        self.acknowledged.iter().enumerate().filter(|(index, _)| !at.acknowledged.contains(index))
    }

    /// The remaining call that ended first. The next call in the order began before that.
    fn due(&self, at: &Configuration) -> Option<&'a Call> {
        self.remaining(at).map(|(_, it)| it.call).min_by_key(|call| call.ended)
    }

    fn after_acknowledged(&self, at: &Configuration, due: &Call) -> Vec<(&'a Call, Configuration)> {
        let ready = self.remaining(at).take_while(|(_, it)| it.earliest <= due.ended);
        let run = |(index, Answered { call, replies, .. }): (usize, &Answered<'a>)| {
            let state = at.state.after(call, replies)?;
            let mut next = Configuration { state, ..at.clone() };
            next.acknowledged.insert(index);
            Some((*call, next))
        };
        ready.filter_map(run).collect()
    }

    fn after_unknown(&self, at: &Configuration, due: &Call) -> Vec<Configuration> {
        let mut all = Vec::new();
        for (index, call) in self.unknown.iter().enumerate() {
            if call.began <= due.ended && !at.unknown.contains(&index) {
                for state in at.state.after_unknown(call) {
                    let mut next = Configuration { state, ..at.clone() };
                    next.unknown.insert(index);
                    all.push(next);
                }
            }
        }
        all
    }
}
