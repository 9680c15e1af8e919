//! `WAIT`. A write is acknowledged only when its consistency level is met, so there is nothing to
//! wait for: the reply follows from the levels at which the connection has written.

use std::collections::BTreeMap;

use super::cluster::cluster_view;
use super::prelude::*;

/// Pairs of a keyspace and a level that a connection remembers.
const MAX_LEVELS: usize = 64;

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
    args.integer(1)?;
    if args.integer(2)? < 0 {
        return Err(refused("timeout is negative"));
    }
    let written = cx.session.written.clone().or_all(&cx.session.table);
    Plan::keyless(Flags::BARRIER | Flags::AFTER_BLOCK, async move |db, ()| {
        replicas_with(db, written).await
    })
    .into()
}

pub(super) fn waitaof(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Err(refused(
        "WAITAOF is not supported; `storage.sync` in the configuration file controls when writes \
         are synced to disk",
    ))
}

/// As in Redis, the first replica does not count.
async fn replicas_with(db: Db<'_>, written: WriteLevels) -> Replied {
    if written.has_more {
        return Ok(Reply::Integer(0));
    }
    let cluster = cluster_view(db).await?;
    let own = cluster.nodes.iter().find(|node| node.id == cluster.answered_by);
    let own_dc = own.map_or("", |node| &node.datacenter);
    let mut fewest = None;
    for (table, level) in written.levels {
        let count = match db.call(Request::DescribeTable(table)).await {
            Ok(Outcome::Table(table)) => copies(level, &table.replication, own_dc),
            // A database that nobody has used yet.
            Err(RequestError::UnknownTable(_)) => 0,
            Ok(_) => return Err(CommandError::UnexpectedOutcome),
            Err(error) => return Err(error.into()),
        };
        fewest = fewest.into_iter().chain([count]).min();
    }
    Ok(Reply::count(fewest.unwrap_or_default().saturating_sub(1)))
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
