//! The pops of the blocking commands. Nothing here waits, which is all that `MULTI` and scripts need.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::typed::list::Side;
use meridian_crdt::typed::{Element, Operation};
use meridian_service::{End, KeyElement, ListCommand, ListOperation, Only, Step};

use super::Place;
use super::list::array;
use super::pop::{popped, with_key};
use super::whole::pair;
use crate::resp::asking::Asking;
use crate::resp::blocking::Interrupt;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

/// What a blocking command takes from a key.
#[derive(Debug)]
pub(in crate::resp) enum Take {
    /// Members of a sorted set. Only `BZMPOP` has a count.
    Members(End, Option<usize>),
    /// Elements of a list. Only `BLMPOP` has a count.
    Values(Side, Option<u64>),
    /// One element of a list, which is pushed to another.
    Move { from: Side, destination: Bytes, to: Side },
}

/// What a pop has removed.
pub(in crate::resp) struct Taken {
    key: Bytes,
    members: Vec<KeyElement>,
    values: Vec<Bytes>,
}

/// A blocking command.
#[derive(Debug)]
pub(in crate::resp) struct BlockingPop {
    pub(in crate::resp) place: Place,
    /// At least one, without repetitions, by priority.
    pub(in crate::resp) keys: Vec<Bytes>,
    pub(in crate::resp) take: Take,
    /// `None` waits without limit.
    pub(in crate::resp) timeout: Option<Duration>,
    pub(in crate::resp) interrupt: Arc<Interrupt>,
}

impl BlockingPop {
    pub(in crate::resp) fn is_list(&self) -> bool {
        !matches!(self.take, Take::Members(..))
    }

    pub(in crate::resp) fn is_move(&self) -> bool {
        matches!(self.take, Take::Move { .. })
    }

    pub(in crate::resp) fn wanted(&self) -> usize {
        match self.take {
            Take::Members(_, Some(count)) => count,
            Take::Values(_, Some(count)) => usize::try_from(count).unwrap_or(usize::MAX),
            _ => 1,
        }
    }

    pub(in crate::resp) fn each_key(&self, mut see: impl FnMut(&Bytes)) {
        self.keys.iter().for_each(&mut see);
        if let Take::Move { destination, .. } = &self.take {
            see(destination);
        }
    }

    /// Pops from the first key that has elements.
    pub(super) async fn run(&self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        for key in &self.keys {
            if let Some(taken) = self.take(by, key).await? {
                return Ok(self.reply(taken));
            }
        }
        Ok(if self.is_move() { Reply::Null } else { Reply::NullArray })
    }

    pub(in crate::resp) async fn take(
        &self,
        by: &Asking<'_>,
        key: &Bytes,
    ) -> Result<Option<Taken>, CommandError> {
        let operation = match self.take {
            Take::Members(end, _) => {
                let members = popped(by, &self.place, key, self.wanted(), end).await?;
                let taken = Taken { key: key.clone(), members, values: Vec::new() };
                return Ok(Some(taken).filter(|it| !it.members.is_empty()));
            }
            Take::Values(side, count) => ListOperation::Pop { side, count: count.unwrap_or(1) },
            Take::Move { from, ref destination, to } => {
                ListOperation::Move { from, destination: destination.clone(), to }
            }
        };
        let values = by.list(&self.place, ListCommand::new(key.clone(), operation)).await?.values;
        Ok((!values.is_empty()).then(|| Taken { key: key.clone(), members: Vec::new(), values }))
    }

    pub(in crate::resp) fn reply(&self, Taken { key, members, mut values }: Taken) -> Reply {
        match self.take {
            Take::Members(_, Some(_)) => with_key(key, members),
            Take::Members(_, None) => {
                let member = members.into_iter().flat_map(|it| <[Reply; 2]>::from(pair(it)));
                Reply::Array(std::iter::once(Reply::Bulk(key)).chain(member).collect())
            }
            Take::Values(_, Some(_)) => Reply::Array(vec![Reply::Bulk(key), array(values)]),
            Take::Values(_, None) => array(std::iter::once(key).chain(values).collect()),
            Take::Move { .. } => values.pop().map_or(Reply::Null, Reply::Bulk),
        }
    }

    /// Undoes a pop whose client has disconnected meanwhile. A moved element stays at its
    /// destination, where the application looks for the work of failed clients.
    pub(in crate::resp) async fn put_back(
        &self,
        by: &Asking<'_>,
        Taken { key, members, mut values }: Taken,
    ) -> Result<(), CommandError> {
        let most = by.limits().data.batch_keys;
        if let Take::Values(side, _) = self.take {
            values.reverse();
            for values in values.chunks(most).map(<[Bytes]>::to_vec) {
                let push = ListOperation::Push { side, values, only_existing: false };
                by.list(&self.place, ListCommand::new(key.clone(), push)).await?;
            }
        }
        let step = |member: KeyElement| match member.element {
            // A score that was set since then is newer.
            Element::Scored(member, score) => {
                Some(Step { only: Only::Absent, ..Step::new(Operation::Score(member, score)) })
            }
            _ => None,
        };
        let steps: Vec<_> = members.into_iter().filter_map(step).collect();
        for steps in steps.chunks(most) {
            by.change(self.place.change(key.clone(), steps.to_vec())).await?;
        }
        Ok(())
    }
}
