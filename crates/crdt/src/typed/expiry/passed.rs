//! Finds when a missing key expired. Writers and watchers both report that, and must agree on the time.

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::DecodeError;

use super::{Expiry, lifetime_of, written_under};
use crate::Row;
use crate::typed::{Element, Head, Hiding, Mask, Part, Subkey};

/// The deadlines of a key that have passed since its head row was written.
#[derive(Debug)]
pub struct PassedDeadlines<'a> {
    head: &'a Row,
    present: Expiry,
    /// In the order of time.
    times: Vec<Millis>,
}

impl<'a> PassedDeadlines<'a> {
    /// Reads those after `since` from a key's head row and the row of its string; `None` if there
    /// are none.
    ///
    /// # Errors
    /// A value that no head encodes to.
    pub fn of(
        head: &'a Row,
        string: &Row,
        (since, now): (Millis, Millis),
    ) -> Result<Option<Self>, DecodeError> {
        let (present, mut floor) = (Expiry::at(head.entries(), now)?, since);
        let mut times = Vec::from_iter(
            string.entries().iter().filter_map(written_under).chain(present.whole_key),
        );
        for entry in head.entries() {
            let Some(lifetime) = lifetime_of(entry)? else { continue };
            floor = floor.max(lifetime.floor);
            times.extend(lifetime.rule.and_then(|rule| rule.until));
            times.push(lifetime.horizon);
        }
        times.retain(|at| floor < *at && *at <= now);
        times.sort_unstable();
        times.dedup();
        Ok((!times.is_empty()).then_some(Self { head, present, times }))
    }

    /// The one that ended the key; `None` if it still exists, or was deleted or emptied in time.
    /// `scan` lists the rows after the head row, and may omit those that its mask hides.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn expired_at<E, I>(&self, scan: impl Fn(Mask) -> I) -> Result<Option<Millis>, E>
    where
        E: From<DecodeError>,
        I: Iterator<Item = Result<(Bytes, Row), E>>,
    {
        let cleared = Head::of(self.head.entries())?.cleared;
        let exists = |expiry: &Expiry| -> Result<bool, E> {
            let (mut hiding, mut skipped) = (Hiding::by(cleared.clone().into()), cleared.clone());
            skipped.union_with(&expiry.expired.dots);
            for found in scan(skipped.into()).take_while(|_| !expiry.has_ended()) {
                let (subkey, row) = found?;
                let subkey = Subkey::from_bytes(&subkey)?;
                hiding.go_to(&subkey, &row)?;
                if subkey.part != Part::Head
                    && Element::of(&subkey, &expiry.shown(hiding.mask(), &subkey, &row)?)?.is_some()
                {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        if !exists(&self.present)? {
            for at in self.times.iter().rev() {
                if exists(&Expiry::at(self.head.entries(), Millis(at.0 - 1))?)? {
                    return Ok(Some(*at));
                }
            }
        }
        Ok(None)
    }
}
