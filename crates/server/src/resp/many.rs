//! `MGET`, `MSET`, `DEL` and `EXISTS`: commands that do the same to each of their keys. On a typed
//! table, the keys of one slot form one transaction, and the slots run concurrently.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::StreamExt;
use meridian_service::{
    Batch, BatchOutcome, KeyPart, MultiGet, Outcome, Program, Put, Request, RequestError, Results,
};

use super::action::is_write;
use super::asking::{Asking, SlotId, Support};
use super::error::CommandError;
use super::keys::{MAX_COLLECTION_BYTES, Place};
use super::reply::Reply;
use super::shape::whole;
use crate::validate::{check, check_keys};

/// Slots of one command that are in flight at the same time.
const SLOTS_AT_ONCE: usize = 64;

type Answer = Result<Outcome, RequestError>;

impl Asking<'_> {
    /// The positions of the keys that belong into one transaction, for each transaction.
    fn groups(&self, place: &Place, keys: &[Bytes]) -> Vec<Vec<usize>> {
        if self.support(place) != Support::Programs {
            return (0..keys.len()).map(|n| vec![n]).collect();
        }
        let mut groups = BTreeMap::<SlotId, Vec<usize>>::new();
        for (n, key) in keys.iter().enumerate() {
            groups.entry(self.slot_of(key)).or_default().push(n);
        }
        groups.into_values().collect()
    }

    /// Runs one request for each key. The answers are in the order of the keys.
    async fn each(
        &self,
        place: &Place,
        (keys, groups): (&[Bytes], Vec<Vec<usize>>),
        request: &(dyn Fn(usize) -> Request + Sync),
    ) -> Result<Vec<Answer>, CommandError> {
        let run = async |group: Vec<usize>| {
            let keys = group.iter().map(|n| keys[*n].clone()).collect();
            let answers = self.group(place, keys, group.iter().map(|n| request(*n)).collect());
            let answers = answers.await;
            (group, answers)
        };
        let runs: Vec<_> = groups.into_iter().map(run).collect();
        let mut runs = futures::stream::iter(runs).buffer_unordered(SLOTS_AT_ONCE);
        let (mut all, mut bytes) = (BTreeMap::new(), 0);
        while let Some((group, answers)) = runs.next().await {
            let answers = answers?;
            bytes += answers.iter().map(value_bytes).sum::<usize>();
            if bytes > MAX_COLLECTION_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_COLLECTION_BYTES }.into());
            }
            all.extend(group.into_iter().zip(answers));
        }
        Ok(all.into_values().collect())
    }

    async fn group(
        &self,
        place: &Place,
        keys: Vec<Bytes>,
        mut requests: Vec<Request>,
    ) -> Result<Vec<Answer>, CommandError> {
        let count = requests.len();
        if count == 1
            && let Some(request) = requests.pop()
        {
            return Ok(vec![self.call(request).await]);
        }
        let read_only = !requests.iter().any(is_write);
        let mut transaction = place.transaction(keys, Program::Requests(requests));
        transaction.read_only = read_only;
        match self.transact(transaction).await.map(|outcome| outcome.results) {
            Ok(Some(Results::Outcomes(outcomes))) if outcomes.len() == count => {
                Ok(outcomes.into_iter().map(Ok).collect())
            }
            Ok(_) => Err(CommandError::OtherOutcome),
            Err(error) => Ok(vec![Err(error); count]),
        }
    }

    pub(super) async fn get_many(&self, get: MultiGet) -> Result<Outcome, CommandError> {
        let place = Place::of(&get.table, get.consistency);
        let groups = self.groups(&place, &get.keys);
        if groups.len() == get.keys.len() && !self.is_pinned() {
            return Ok(self.call(Request::MultiGet(get)).await?);
        }
        check_keys(self.limits(), &get.keys)?;
        // A multi-get reports a key of another type without failing its transaction.
        let one = |n: usize| {
            let (table, keys) = (get.table.clone(), vec![get.keys[n].clone()]);
            let (consistency, with_context) = (get.consistency, get.with_context);
            Request::MultiGet(MultiGet { table, keys, consistency, with_context })
        };
        let mut results = Vec::with_capacity(get.keys.len());
        for answer in self.each(&place, (&get.keys, groups), &one).await? {
            match answer {
                Ok(Outcome::MultiGot(got)) => results.extend(got),
                Ok(_) => return Err(CommandError::OtherOutcome),
                Err(error) => results.push(Err(error)),
            }
        }
        Ok(Outcome::MultiGot(results))
    }

    pub(super) async fn put_many(&self, batch: Batch) -> Result<Outcome, CommandError> {
        let place = Place::of(&batch.table, batch.consistency);
        let keys: Vec<_> = batch.items.iter().map(|item| item.key.clone()).collect();
        let groups = self.groups(&place, &keys);
        if groups.len() == keys.len() {
            return Ok(self.call(Request::Batch(batch)).await?);
        }
        check(self.limits(), &Request::Batch(batch.clone()))?;
        let one = |n: usize| {
            let (table, item) = (batch.table.clone(), batch.items[n].clone());
            let consistency = batch.consistency;
            Request::Put(Put { table, item, condition: None, consistency, with_context: false })
        };
        let mut results = Vec::with_capacity(keys.len());
        for answer in self.each(&place, (&keys, groups), &one).await? {
            match answer {
                Ok(Outcome::Put(done)) => results.push(Ok(done)),
                Ok(_) => return Err(CommandError::OtherOutcome),
                Err(error) => results.push(Err(error)),
            }
        }
        Ok(Outcome::Batch(BatchOutcome { results }))
    }

    pub(super) async fn delete(
        &self,
        place: &Place,
        mut keys: Vec<Bytes>,
    ) -> Result<Reply, CommandError> {
        if let [key] = &keys[..] {
            return existed(self.call(place.delete(key.clone())).await?).map(Reply::count);
        }
        check_keys(self.limits(), &keys)?;
        // A repeated key counts once.
        keys.sort_unstable();
        keys.dedup();
        let one = |n: usize| place.delete(keys[n].clone());
        let answers = self.each(place, (&keys, self.groups(place, &keys)), &one).await?;
        whole(answers, true)?.into_iter().map(existed).sum::<Result<_, _>>().map(Reply::count)
    }

    pub(super) async fn exists(
        &self,
        place: &Place,
        keys: &[Bytes],
    ) -> Result<Reply, CommandError> {
        let one = |n: usize| Request::ReadKey(place.read(keys[n].clone(), KeyPart::Kind));
        let mut count = 0;
        for answer in self.each(place, (keys, self.groups(place, keys)), &one).await? {
            count += match answer {
                Ok(Outcome::Key(key)) => usize::from(key.kind.is_some()),
                Err(RequestError::Siblings { .. }) => 1,
                Ok(_) => return Err(CommandError::OtherOutcome),
                Err(error) => return Err(error.into()),
            };
        }
        Ok(Reply::count(count))
    }
}

/// 1 if a delete found its key, otherwise 0.
pub(super) fn existed(outcome: Outcome) -> Result<usize, CommandError> {
    match outcome {
        Outcome::Put(put) => Ok(usize::from(put.existed == Some(true))),
        _ => Err(CommandError::OtherOutcome),
    }
}

fn value_bytes(answer: &Answer) -> usize {
    match answer {
        Ok(Outcome::MultiGot(results)) => results.iter().flatten().map(|got| got.bytes()).sum(),
        _ => 0,
    }
}
