//! Reads and replaces everything that a key holds, each in one atomic step.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    Change, Condition, Expiry, KeyElement, KeyOutcome, KeyPart, Mistyped, Outcome, Put, PutItem,
    Request, RequestError, Step, Transaction,
};

use super::{MAX_COLLECTION_BYTES, Place};
use crate::resp::asking::{Asking, Support};
use crate::resp::error::CommandError;
use crate::resp::guard::Guard;
use crate::resp::program::{self, Job, Writer};

impl Asking<'_> {
    /// All elements of a key, if it has one of these types.
    pub(super) async fn whole(
        &self,
        place: &Place,
        key: Bytes,
        kinds: &[Kind],
    ) -> Result<Vec<KeyElement>, CommandError> {
        let check = |found: &KeyOutcome| match found.kind {
            Some(kind) if !kinds.contains(&kind) => Err(RequestError::from(Mistyped::OtherKind)),
            _ => Ok(()),
        };
        let mut found = self.page(place, &key, None).await?;
        check(&found)?;
        if found.next.is_some() {
            // Another page would come from another moment.
            found = match self.dump(place, &key).await? {
                Some(all) => all,
                None => self.remaining_pages(place, &key, found).await?,
            };
            check(&found)?;
        }
        Ok(found.elements)
    }

    /// The type, expiry and elements of a key.
    pub(in crate::resp) async fn contents(
        &self,
        place: &Place,
        key: &Bytes,
    ) -> Result<KeyOutcome, CommandError> {
        if let Some(all) = self.dump(place, key).await? {
            return Ok(all);
        }
        let found = self.read_key(place.read(key.clone(), KeyPart::Kind)).await?;
        match found.kind {
            None => Ok(found),
            // Tables that are not typed have no pages.
            Some(kind @ Kind::Value) => {
                self.read_key(place.read(key.clone(), KeyPart::Members(kind, Vec::new()))).await
            }
            Some(_) => self.remaining_pages(place, key, self.page(place, key, None).await?).await,
        }
    }

    async fn page(
        &self,
        place: &Place,
        key: &Bytes,
        after: Option<Bytes>,
    ) -> Result<KeyOutcome, CommandError> {
        let limit = self.limits().data.page_rows;
        self.read_key(place.read(key.clone(), KeyPart::Page { after, limit })).await
    }

    async fn remaining_pages(
        &self,
        place: &Place,
        key: &Bytes,
        mut all: KeyOutcome,
    ) -> Result<KeyOutcome, CommandError> {
        let size = |page: &KeyOutcome| page.elements.iter().map(KeyElement::bytes).sum::<usize>();
        let mut bytes = size(&all);
        while let Some(after) = all.next.take() {
            if bytes > MAX_COLLECTION_BYTES {
                return Err(CommandError::TooLarge);
            }
            let page = self.page(place, key, Some(after)).await?;
            bytes += size(&page);
            all.elements.extend(page.elements);
            all.next = page.next;
            if all.kind.is_none() {
                (all.kind, all.expires) = (page.kind, page.expires);
            }
        }
        Ok(all)
    }

    /// Reads a key in one transaction; `None` if no replica can run that.
    async fn dump(&self, place: &Place, key: &Bytes) -> Result<Option<KeyOutcome>, CommandError> {
        if self.support(place) != Support::Programs {
            return Ok(None);
        }
        let mut writer = Writer::new(Job::Dump, 0);
        writer.push(&std::iter::once(key).chain(place.field.as_deref()).collect::<Vec<_>>());
        let mut transaction = place.transaction(vec![key.clone()], writer.finish());
        transaction.read_only = true;
        let outcome = match self.transact(transaction).await {
            Err(RequestError::AnswerFull { .. }) => return Err(CommandError::TooLarge),
            Err(error) if error.is_not_upgraded() => return Ok(None),
            outcome => outcome?,
        };
        let contents = program::output(outcome)?.and_then(|mut words| words.pop());
        contents.and_then(program::decode_contents).map(Some).ok_or(CommandError::OtherOutcome)
    }

    /// Replaces a key, whatever it was; `false` if it has changed since the guard was taken.
    pub(super) async fn replace(
        &self,
        place: &Place,
        (key, guard): (&Bytes, Guard),
        steps: Vec<Step>,
    ) -> Result<bool, CommandError> {
        let steps = std::iter::once(Step::new(Operation::Clear)).chain(steps).collect::<Vec<_>>();
        let change = |(n, steps): (usize, &[Step])| {
            let change = place.change(key.clone(), steps.to_vec());
            Request::Change(Change { replaces: n == 0, ..change })
        };
        let changes = steps.chunks(self.limits().data.batch_keys).enumerate().map(change).collect();
        Ok(self.write_if_unchanged(place, (key, guard), changes).await?.is_some())
    }

    /// Gives a key these contents; `false` if it exists although `only_new` is set.
    pub(super) async fn restore(
        &self,
        place: &Place,
        key: &Bytes,
        contents: KeyOutcome,
        only_new: bool,
    ) -> Result<bool, CommandError> {
        if self.support(place) == Support::Programs {
            match self.transact(restoring(place, key, contents.clone(), only_new)).await {
                Err(error) if error.is_not_upgraded() => {}
                outcome => return Ok(program::output(outcome?)?.is_some_and(|it| it == ["1"])),
            }
        }
        self.write_contents(place, key, contents, only_new).await
    }

    /// Gives a key these contents, unless it has changed since the guard was taken.
    pub(super) async fn restore_if_unchanged(
        &self,
        place: &Place,
        (key, guard): (&Bytes, Guard),
        contents: KeyOutcome,
    ) -> Result<(), CommandError> {
        if self.support(place) == Support::Programs {
            let mut transaction = restoring(place, key, contents, false);
            transaction.watched = guard.watching(key);
            self.transact(transaction).await?;
        } else {
            let put = Request::Put(put_of(place, key, contents, false)?);
            self.write_if_unchanged(place, (key, guard), vec![put]).await?;
        }
        Ok(())
    }

    /// The requests of [`Self::restore`].
    pub(in crate::resp) async fn write_contents(
        &self,
        place: &Place,
        key: &Bytes,
        contents: KeyOutcome,
        only_new: bool,
    ) -> Result<bool, CommandError> {
        let Some(kind) = contents.kind.filter(|kind| *kind != Kind::Value) else {
            return match self.call(Request::Put(put_of(place, key, contents, only_new)?)).await? {
                Outcome::Put(done) => Ok(done.applied),
                _ => Err(CommandError::OtherOutcome),
            };
        };
        if only_new && self.read_key(place.read(key.clone(), KeyPart::Kind)).await?.kind.is_some() {
            return Ok(false);
        }
        if contents.is_list() {
            return self.write_list(place, key, contents).await.map(|()| true);
        }
        let steps = contents.elements.into_iter().map(|element| step(kind, element));
        let mut steps = steps.collect::<Result<Vec<_>, _>>()?;
        steps.extend(contents.expires.map(|at| Step::new(Operation::Expire(Some(at)))));
        self.replace(place, (key, Guard::None), steps).await
    }
}

/// The transaction that does [`Asking::restore`] on a typed table.
pub(super) fn restoring(
    place: &Place,
    key: &Bytes,
    contents: KeyOutcome,
    only_new: bool,
) -> Transaction {
    let mut writer = Writer::new(Job::Restore, 0);
    let only_new = Bytes::from(if only_new { "1" } else { "0" });
    writer.push(&[key.clone(), program::encode_contents(contents), only_new]);
    place.transaction(vec![key.clone()], writer.finish())
}

/// The write that gives a key the contents of a string, or of a missing key.
fn put_of(
    place: &Place,
    key: &Bytes,
    mut contents: KeyOutcome,
    only_new: bool,
) -> Result<Put, CommandError> {
    let value = match (contents.kind, contents.elements.pop().map(|it| it.element)) {
        (None, _) => None,
        (Some(Kind::Value), Some(Element::Value(value))) => Some(value),
        _ => return Err(RequestError::from(Mistyped::OtherKind).into()),
    };
    let expiry = contents.expires.map_or(Expiry::Never, Expiry::At);
    let item = PutItem { key: key.clone(), value, expiry, context: None, write_id: None };
    let (table, condition) = (place.table.clone(), only_new.then_some(Condition::Absent));
    Ok(Put { table, item, condition, consistency: place.level, with_context: false })
}

/// The step that creates a copy of an element.
fn step(kind: Kind, element: KeyElement) -> Result<Step, CommandError> {
    let operation = match (kind, element.element) {
        (Kind::Map, Element::Value(value)) => Operation::Set(value),
        (Kind::GSet, Element::Member(member)) => Operation::InsertForGood(member),
        (_, Element::Member(member)) => Operation::Insert(member),
        (_, Element::Scored(member, score)) => Operation::Score(member, score),
        (_, Element::Registers(row, registers)) => Operation::Absorb(row, registers),
        (_, Element::On) => Operation::Switch(true),
        _ => {
            let why = "the key's data type has no Redis equivalent and cannot be copied";
            return Err(CommandError::Refused(why.to_owned()));
        }
    };
    Ok(Step { field: element.field, ..Step::new(operation) })
}
