//! `WAIT`. The levels of the connection's writes guarantee some replicas. For more, it follows the lag of
//! their keyspaces, so that writes need no bookkeeping.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_wire::operations::{AdminOperation, GetReplicaLagsRequest};
use tokio::time::{Instant, sleep};

use super::cluster::cluster_view;
use super::plan::Body;
use super::prelude::*;

/// Pairs of a keyspace and a level that a connection remembers.
const MAX_LEVELS: usize = 64;

/// The bounds of the pause between two questions.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
pub(crate) struct WriteLevels {
    /// One table stands for its keyspace, whose tables all have the same replicas.
    levels: Vec<(TableName, ConsistencyLevel)>,
    /// Whether there were more than it remembers.
    has_more: bool,
}

impl WriteLevels {
    pub(crate) fn note(&mut self, table: &TableName, level: ConsistencyLevel) {
        let is_known = |(known, at): &(TableName, ConsistencyLevel)| {
            *at == level && known.keyspace() == table.keyspace()
        };
        if self.levels.iter().any(is_known) {
            return;
        }
        self.has_more |= self.levels.len() == MAX_LEVELS;
        if !self.has_more {
            self.levels.push((table.clone(), level));
        }
    }

    /// If nothing was written, all replicas of this table are up to date.
    pub(crate) fn or_all(mut self, table: &TableName) -> Self {
        if self.levels.is_empty() {
            self.note(table, ConsistencyLevel::All);
        }
        self
    }
}

/// How many replicas have a write that was answered at this level.
fn copies(level: ConsistencyLevel, replicas: &BTreeMap<String, u8>, own_dc: &str) -> usize {
    use ConsistencyLevel as L;
    let majority = |replicas: usize| replicas / 2 + 1;
    let all = replicas.values().copied().map(usize::from);
    match level {
        // A hint is no replica.
        L::Any => 0,
        L::One | L::LocalOne => 1,
        L::Two => 2,
        L::Three => 3,
        L::Quorum | L::Serial => majority(all.sum()),
        L::LocalQuorum | L::LocalSerial => {
            majority(replicas.get(own_dc).copied().unwrap_or_default().into())
        }
        L::EachQuorum => all.filter(|replicas| *replicas > 0).map(majority).sum(),
        L::All => all.sum(),
    }
}

pub(super) fn wait(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let wanted = usize::try_from(args.integer(1)?).unwrap_or(0).saturating_add(1);
    let timeout =
        u64::try_from(args.integer(2)?).map_err(|_negative| refused("timeout is negative"))?;
    let written = cx.session.written.clone().or_all(&cx.session.table);
    let body = Body::Wait(
        Box::new(Wait { written, wanted }),
        (timeout > 0).then(|| Duration::from_millis(timeout)),
    );
    Plan { flags: Flags::BARRIER | Flags::AFTER_BLOCK, body }.into()
}

pub(super) fn waitaof(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Err(refused(
        "WAITAOF is not supported; `storage.sync` in the configuration file controls when writes \
         are synced to disk",
    ))
}

/// A `WAIT` command.
pub(crate) struct Wait {
    written: WriteLevels,
    /// Includes the first replica, which Redis does not count.
    wanted: usize,
}

/// The copies of the writes to one keyspace at one level.
struct Copies {
    question: GetReplicaLagsRequest,
    known: usize,
    /// There is no wait for more replicas than exist.
    wanted: usize,
}

/// The state of a running `WAIT`.
pub(crate) struct Waiting(Vec<Copies>);

impl Wait {
    /// Counts the copies that the levels guarantee.
    pub(crate) async fn begin(&self, db: Db<'_>) -> Result<Waiting> {
        use ConsistencyLevel as L;
        let cluster = cluster_view(db).await?;
        let own = cluster.nodes.iter().find(|node| node.id == cluster.answered_by);
        let (own_dc, mut all) = (own.map_or("", |node| &node.datacenter), Vec::new());
        for (table, level) in self.written.levels.iter().filter(|_| !self.written.has_more) {
            let replicas = match db.call(Request::DescribeTable(table.clone())).await {
                Ok(Outcome::Table(table)) if *level != L::Any => table.replication,
                // The write may not be on any replica, or nobody has used the database yet.
                Ok(Outcome::Table(_)) | Err(RequestError::UnknownTable(_)) => {
                    return Ok(Waiting(Vec::new()));
                }
                Ok(_) => return Err(CommandError::UnexpectedOutcome),
                Err(error) => return Err(error.into()),
            };
            let question = GetReplicaLagsRequest {
                table: table.to_string(),
                local: !matches!(level, L::One | L::Two | L::Three | L::Quorum | L::Serial),
                below_quorum: matches!(level, L::One | L::LocalOne | L::Two | L::Three),
                max_age_ms: None,
            };
            let wanted = self.wanted.min(copies(L::All, &replicas, own_dc));
            all.push(Copies { question, known: copies(*level, &replicas, own_dc), wanted });
        }
        Ok(Waiting(all))
    }
}

impl Waiting {
    pub(crate) fn reply(&self) -> Reply {
        Reply::count(self.0.iter().map(|it| it.known).min().unwrap_or(0).saturating_sub(1))
    }

    /// Ends when there are enough copies, or if the node cannot tell. It may be cancelled.
    pub(crate) async fn finish(&mut self, db: Db<'_>) {
        let (begun, mut pause) = (Instant::now(), Duration::ZERO);
        while self.0.iter().any(|it| it.known < it.wanted) {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            for copies in self.0.iter_mut().filter(|it| it.known < it.wanted) {
                match db.shared.replica_lags.count(&copies.question, begun, |it| ask(db, it)).await
                {
                    Ok(count) => copies.known = copies.known.max(count),
                    Err(CommandError::Request(error)) if error.is_retryable() => {}
                    Err(_) => return,
                }
            }
            pause = (begun.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE);
        }
    }
}

async fn ask(db: Db<'_>, question: GetReplicaLagsRequest) -> Result<Vec<u64>> {
    let caller = db.caller()?;
    let response =
        caller.front.admin(caller.principal, caller.context, question.to_call(None)).await?;
    let response = GetReplicaLagsRequest::decode_response(response);
    Ok(response.map_err(|_malformed| CommandError::UnexpectedOutcome)?.lags_ms)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_level_promises_its_copies() {
        use ConsistencyLevel as L;
        let replicas =
            BTreeMap::from([("eu".to_owned(), 3), ("us".to_owned(), 5), ("ap".to_owned(), 0)]);
        let promised = L::EVERY.map(|level| copies(level, &replicas, "us"));
        assert_eq!(promised, [0, 1, 1, 2, 3, 5, 3, 5, 8, 5, 3]);
    }

    #[test]
    fn a_connection_remembers_each_level_once_and_not_without_end() {
        let table = |keyspace: usize| TableName::new(&format!("k{keyspace}"), "t").unwrap();
        let mut written = WriteLevels::default();
        for _ in 0..2 {
            for keyspace in 0..MAX_LEVELS {
                written.note(&table(keyspace), ConsistencyLevel::One);
            }
        }
        assert!(!written.has_more);
        written.note(&table(0), ConsistencyLevel::Two);
        assert!(written.has_more);
    }
}
