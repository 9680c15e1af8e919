//! HyperLogLogs.

use std::collections::BTreeMap;

use meridian_crdt::typed::{Registers, estimate};

use super::elements::{change_key, read_collections, steps_of};
use super::prelude::*;

const KINDS: &[Kind] = &[Kind::HyperLogLog];

pub(super) fn pfadd(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() == 2 {
        return create(args.bytes(1));
    }
    change_key(cx, args, steps_of(args, Operation::Observe), Shows::Nothing, |steps| {
        Ok(Reply::flag(steps.iter().any(|step| step.changed)))
    })
}

/// `PFADD` without items.
fn create(key: Bytes) -> Parsed {
    Plan::on_key(key, Flags::UPDATE, async move |db, key| {
        let kind = db.kind(&key).await?;
        check_kind(kind, KINDS)?;
        if kind.is_none() {
            db.change(&key, vec![Step::new(Operation::Absorb(0, Box::default()))]).await?;
        }
        Ok(Reply::flag(kind.is_none()))
    })
    .into()
}

pub(super) fn pfcount(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    read_collections(args.from(1).collect(), KINDS, Flags::FIELD, |all| {
        Reply::count(estimate(merged(all).values().map(|registers| &**registers)))
    })
}

pub(super) fn pfmerge(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let destination = args.bytes(1);
    let keys = args.from(2).chain([destination.clone()]).collect();
    Plan::on_keys(keys, Flags::UPDATE, async move |db, keys| {
        let mut rows = merged(db.elements_of_each(&keys[..keys.len() - 1], KINDS).await?);
        if rows.is_empty() {
            rows.insert(0, Box::default());
        }
        let absorb = |(index, registers)| Step::new(Operation::Absorb(index, registers));
        db.change(&destination, rows.into_iter().map(absorb).collect()).await?;
        Ok(Reply::OK)
    })
    .into()
}

/// The union of several sketches, by row.
fn merged(all: Vec<Vec<KeyElement>>) -> BTreeMap<u8, Box<Registers>> {
    let mut rows = BTreeMap::<u8, Box<Registers>>::new();
    for element in all.into_iter().flatten() {
        if let Element::Registers(index, registers) = element.element {
            rows.entry(index).or_default().join(&registers);
        }
    }
    rows
}
