//! What the durable tier does about unreadable blocks.
//!
//! | Tree | A lost range |
//! |---|---|
//! | Hints, ANY writes, batches | Is logged: each entry stands alone |
//! | Paxos state | Fails every read of it: an acceptor that forgot a vote must not vote again |
//! | Others, and the WAL | Fails the start |

use std::ops::{Bound, RangeBounds};

use meridian_lsm::{Db, Error, LostTable, Recovery};

use super::{From, HINT_TREE_PREFIX, REGISTERS_TREE};

/// Logs the files that a database has quarantined, or adds the remedy to a manifest error.
pub(crate) fn report_open(
    mut opened: Result<(Db, Recovery), Error>,
) -> Result<(Db, Recovery), Error> {
    match &mut opened {
        Ok((_, recovery)) => {
            for file in &recovery.set_aside {
                tracing::warn!(file = %file.display(), "a file is quarantined; check the disk");
            }
        }
        Err(Error::Corruption { file, what, .. }) if file.ends_with("MANIFEST") => {
            what.push_str("; no data was changed; run `meridian lsm repair` on its directory");
        }
        Err(_) => {}
    }
    opened
}

/// Refuses the losses that a node cannot run with.
pub(super) fn accept(recovery: &Recovery) -> Result<(), Error> {
    if let Some(lost) = recovery.lost.first() {
        let (file, what) = (lost.file.clone(), lost.what.clone());
        return Err(Error::Corruption { file, offset: lost.from, what });
    }
    let is_fatal = |lost: &&LostTable| match lost.tree.as_str() {
        "batches" | "intents" => false,
        // The first record is the acceptor's identity.
        REGISTERS_TREE => lost.smallest.starts_with(&[0]),
        name => !name.starts_with(HINT_TREE_PREFIX),
    };
    recovery.lost_tables.iter().find(is_fatal).map_or(Ok(()), |lost| Err(error(lost)))
}

fn error(lost: &LostTable) -> Error {
    Error::Corruption { file: lost.file.clone(), offset: 0, what: lost.to_string() }
}

/// The lost key ranges of the Paxos state. The engine's `LOST` file keeps them across restarts.
#[derive(Clone, Debug, Default)]
pub(super) struct LostVotes(Vec<LostTable>);

impl LostVotes {
    pub(super) fn of(recovery: Recovery) -> Self {
        Self(recovery.lost_tables.into_iter().filter(|it| it.tree == REGISTERS_TREE).collect())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if any key from `from` through `last` is lost. `None` is the end of the tree.
    pub(super) fn check(&self, from: From<'_>, last: Option<&[u8]>) -> Result<(), Error> {
        let overlaps = |lost: &&LostTable| {
            RangeBounds::<[u8]>::contains(&(from, Bound::Unbounded), &*lost.largest)
                && last.is_none_or(|last| *lost.smallest <= *last)
        };
        self.0.iter().find(overlaps).map_or(Ok(()), |lost| Err(error(lost)))
    }
}
