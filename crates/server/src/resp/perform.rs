//! Runs the work of a command on keys, and decides whether that needs a transaction.

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_service::{Expiry, Get, KeyPart, Outcome, Put, Request, Touch};

use super::action::{Shape, TouchRule, Work};
use super::asking::{Asking, Support};
use super::error::CommandError;
use super::keys::Place;
use super::many::existed;
use super::program::{self, Job, Writer};
use super::reply::{Protocol, Reply};
use super::reply_budget::ReplyBudget;
use super::shape::{single, value};
use super::slow::Said;

type Replied = Result<Reply, CommandError>;

impl Asking<'_> {
    /// The keys of work that has several steps, if one transaction can run it.
    pub(super) fn keys_for_transaction(&self, place: &Place, work: &Work) -> Option<Vec<Bytes>> {
        if !work.has_steps() || !work.stays_in_table() || self.support(place) != Support::Programs {
            return None;
        }
        let keys = work.keys();
        let slot = self.slot_of(keys.first()?);
        keys.iter().skip(1).all(|key| self.slot_of(key) == slot).then_some(keys)
    }

    /// Runs commands on keys of one slot as one transaction, and returns a reply for each.
    /// If the slot has no upgraded replica, this node sends their requests, without atomicity.
    pub(super) async fn run_commands(
        &self,
        (place, protocol): (&Place, Protocol),
        keys: Vec<Bytes>,
        (commands, works): (&[Said], Vec<Work>),
    ) -> Result<Vec<Reply>, CommandError> {
        let mut writer = Writer::new(Job::Commands(protocol), self.seed());
        commands.iter().for_each(|command| writer.push(&command.words()));
        let mut transaction = place.transaction(keys, writer.finish());
        transaction.read_only = !works.iter().any(Work::writes);
        let outcome = match self.transact(transaction).await {
            Err(error) if error.is_not_upgraded() => {
                let mut replies = Vec::with_capacity(works.len());
                for work in works {
                    replies.push(Box::pin(self.perform(work)).await.unwrap_or_else(Reply::from));
                }
                return Ok(replies);
            }
            outcome => outcome?,
        };
        match program::output(outcome)? {
            Some(replies) if replies.len() == commands.len() => {
                Ok(replies.into_iter().map(Reply::Encoded).collect())
            }
            _ => Err(CommandError::OtherOutcome),
        }
    }

    /// Sends the requests of a command on keys, one after the other.
    pub(super) async fn perform(&self, work: Work) -> Replied {
        match work {
            Work::Ask(Request::MultiGet(get), shape) => {
                shape.reply(Box::pin(self.get_many(get)).await?)
            }
            Work::Ask(Request::Batch(batch), shape) => {
                shape.reply(Box::pin(self.put_many(batch)).await?)
            }
            Work::Ask(request, shape) => shape.reply(self.call(request).await?),
            Work::Key(work) => {
                // A pop limits what it takes. Refusing its reply would lose the elements.
                let writes = work.writes();
                let reply = pin_with(|| work.run(self)).await?;
                if writes { Ok(reply) } else { ReplyBudget::default().admit(reply) }
            }
            Work::Swap(put) => Box::pin(self.swap(put)).await,
            Work::Delete { table, keys, consistency } => {
                Box::pin(self.delete(&Place::of(&table, consistency), keys)).await
            }
            Work::TouchIf(touch, rule) => Box::pin(self.touch_if(touch, rule)).await,
            _ => Err(CommandError::OtherOutcome),
        }
    }

    /// `SET ... GET`.
    async fn swap(&self, put: Put) -> Replied {
        let (place, key) = (Place::of(&put.table, put.consistency), &put.item.key);
        let (table, consistency) = (put.table.clone(), put.consistency);
        let get = Get { table, key: key.clone(), consistency, with_context: false };
        let mut attempts = 0;
        loop {
            let guard = self.guard(&place, key).await?;
            let Outcome::Got(got) = self.call(Request::Get(get.clone())).await? else {
                return Err(CommandError::OtherOutcome);
            };
            let old = single(got)?;
            let is_refused = put.condition.is_some_and(|it| !it.holds(old.is_some()));
            let write = vec![Request::Put(put.clone())];
            if is_refused || self.write_if_unchanged(&place, (key, guard), write).await?.is_some() {
                return Ok(value(old));
            }
            self.back_off(&mut attempts).await?;
        }
    }

    /// `EXPIRE` with a condition.
    async fn touch_if(&self, touch: Touch, rule: TouchRule) -> Replied {
        let (place, key) = (Place::of(&touch.table, touch.consistency), &touch.key);
        let Expiry::At(wanted) = touch.expiry else { return Err(CommandError::Syntax) };
        let mut attempts = 0;
        loop {
            let guard = self.guard(&place, key).await?;
            let found = self.read_key(place.read(key.clone(), KeyPart::Kind)).await?;
            let allowed = match (rule, found.expires) {
                (TouchRule::None, old) => old.is_none(),
                (TouchRule::Some, old) => old.is_some(),
                (TouchRule::Later, old) => old.is_some_and(|old| wanted > old),
                (TouchRule::Sooner, old) => old.is_none_or(|old| wanted < old),
                (TouchRule::SomeAndSooner, old) => old.is_some_and(|old| wanted < old),
            };
            if found.kind.is_none() || !allowed {
                return Ok(Reply::Integer(0));
            }
            let is_past = wanted <= self.now();
            let write =
                if is_past { place.delete(key.clone()) } else { Request::Touch(touch.clone()) };
            match self.write_if_unchanged(&place, (key, guard), vec![write]).await? {
                Some(outcome) if is_past => return existed(outcome).map(Reply::count),
                Some(outcome) => return Shape::Existed.reply(outcome),
                None => self.back_off(&mut attempts).await?,
            }
        }
    }
}
