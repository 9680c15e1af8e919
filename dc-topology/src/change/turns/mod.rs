//! Whose turn it is to have another number of replicas of a keyspace.
//!
//! The catalog says how many replicas each datacenter is to have; each datacenter decides in its own
//! register who holds them. Majorities over all datacenters bear one replica more or fewer at a time
//! (`docs/internals/topology-changes.md`), so the datacenters take turns, without anybody who hands them out:
//!
//! 1. Each *takes note* of the latest map, in its register. From then on it does nothing about an older one.
//! 2. When all have, and none is on its way any more, those that get more go first, then those that get fewer;
//!    of each kind by number.
//!
//! INVARIANT: at most one datacenter is on its way to another number of replicas of a keyspace. What one
//! knows of another may be old: that it has taken note, and that it has got there, stays true for as long
//! as the map is the latest that it has taken note of. `tests` search all orders for a counterexample.

use std::collections::BTreeMap;

use meridian_types::DcId;
use meridian_types::catalog::Version;

use crate::placement::KeyspaceMap;

/// Where a datacenter stands with a keyspace, by its latest layouts that are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stand {
    /// The latest map that it has taken note of.
    pub noted: Option<Version>,
    /// How many replicas it has of each vnode; `None` while some have another number than others, or are
    /// to have another.
    pub replicas: Option<u8>,
}

/// What a datacenter does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Nothing: it has as many replicas as it is to have.
    Done,
    /// It takes note of the map.
    TakeNote,
    /// It waits for another one, or for itself.
    WaitFor(DcId),
    /// It has so many replicas next, once everybody knows how many there are now.
    Step(u8),
}

/// What `dc` does next about a map, by what it knows of all datacenters of the cluster. Of itself it must
/// know the latest.
#[must_use]
pub fn turn(
    dc: DcId,
    (version, map): (Version, &KeyspaceMap),
    stands: &BTreeMap<DcId, Stand>,
) -> Turn {
    let own = stands.get(&dc).copied().unwrap_or_default();
    match own.noted {
        Some(noted) if noted > version => return Turn::Done,
        Some(noted) if noted == version => {}
        _ => return Turn::TakeNote,
    }
    let Some(now) = own.replicas else { return Turn::WaitFor(dc) };
    let wanted = map.replicas_in(dc);
    if now == wanted {
        return Turn::Done;
    }
    let unready =
        |(_, stand): &(&DcId, &Stand)| stand.noted != Some(version) || stand.replicas.is_none();
    if let Some((other, _)) = stands.iter().find(unready) {
        return Turn::WaitFor(*other);
    }
    // Who gets fewer has a greater rank than all that get more.
    let rank = |dc: DcId, replicas: u8| (replicas > map.replicas_in(dc), dc);
    let before = stands.iter().filter_map(|(&other, stand)| {
        let replicas = stand.replicas.filter(|&it| it != map.replicas_in(other))?;
        (rank(other, replicas) < rank(dc, now)).then_some(other)
    });
    match before.min() {
        Some(other) => Turn::WaitFor(other),
        None => Turn::Step(if now < wanted { now + 1 } else { now - 1 }),
    }
}

#[cfg(test)]
mod tests;
