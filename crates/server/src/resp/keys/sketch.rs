//! HyperLogLogs: `PFCOUNT`, `PFMERGE`.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Registers, estimate};
use meridian_service::{KeyPart, Mistyped, RequestError, Step};

use super::Place;
use crate::resp::asking::Asking;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;

impl Asking<'_> {
    /// What several have counted together, row by row.
    async fn sketch(
        &self,
        place: &Place,
        keys: Vec<Bytes>,
    ) -> Result<BTreeMap<u8, Box<Registers>>, CommandError> {
        let all = self.wholes(place, &keys, &[Kind::HyperLogLog]).await?;
        let mut rows = BTreeMap::<u8, Box<Registers>>::new();
        for element in all.into_iter().flatten() {
            if let Element::Registers(row, registers) = element.element {
                rows.entry(row).or_default().join(&registers);
            }
        }
        Ok(rows)
    }

    pub(super) async fn estimated(
        &self,
        place: &Place,
        keys: Vec<Bytes>,
    ) -> Result<Reply, CommandError> {
        let rows = self.sketch(place, keys).await?;
        let count = estimate(rows.values().map(|registers| &**registers));
        Ok(Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)))
    }

    /// Merges the source HyperLogLogs into the key.
    pub(super) async fn merge_sketches(
        &self,
        place: &Place,
        to: Bytes,
        from: Vec<Bytes>,
    ) -> Result<Reply, CommandError> {
        let rows = self.sketch(place, from).await?.into_iter();
        let steps: Vec<_> =
            rows.map(|(row, registers)| Step::new(Operation::Absorb(row, registers))).collect();
        if steps.is_empty() {
            let there = self.read_key(place.read(to, KeyPart::Kind)).await?;
            if there.kind.is_some_and(|kind| kind != Kind::HyperLogLog) {
                return Err(RequestError::from(Mistyped::OtherKind).into());
            }
        } else {
            self.change(place.change(to, steps)).await?;
        }
        Ok(Reply::OK)
    }
}
