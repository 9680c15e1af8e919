//! How many replicas a keyspace has in each datacenter: from what the catalog wants to what the datacenters'
//! registers decide, one replica at a time (`docs/internals/topology-changes.md`).
//!
//! | file | |
//! |---|---|
//! | `planned` | what requests that still run were planned with |
//! | `agreed` | whether everybody knows the last step, and replicas have what each other has |
//!
//! Every node looks what its datacenter has to do next, and the first that is up does it. Where two believe
//! that they are, the register takes one step and refuses the other.

mod agreed;
mod planned;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_topology::change::{SetOffError, Stand, Turn, turn};
use meridian_topology::{DcLayouts, KeyspaceMap, PlacementError, Transition};
use meridian_types::{DcId, KeyspaceId, Replication, WriteId};

use crate::catalog::KeyspaceView;
use crate::node::Inner;

pub(crate) use planned::Planned;

/// How often it is looked what comes next.
const LOOK_EVERY_MS: u64 = 500;

/// Nothing is to be decided, or not now.
#[derive(Debug, thiserror::Error)]
enum NotNow {
    #[error("another datacenter or step must go first")]
    OtherTurn,
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    SetOff(#[from] SetOffError),
}

/// Runs until the node stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    // Keyspaces with which nothing is to be done before somebody decides something.
    let mut resting: BTreeMap<KeyspaceId, (Replication, u64, usize)> = BTreeMap::new();
    loop {
        inner.host.pause(LOOK_EVERY_MS).await;
        let mut own = inner.topology().nodes_in(inner.dc).map(|node| node.id);
        if own.find(|node| inner.is_alive(*node)) != Some(inner.id) {
            continue;
        }
        let view = inner.catalog.load_full();
        for keyspace in view.keyspaces() {
            let Some(wanted) = &keyspace.def.wanted else { continue };
            let dcs = inner.topology().dcs().len();
            let seen = (wanted.clone(), inner.layouts.load().versions(), dcs);
            if resting.get(&keyspace.def.id) == Some(&seen) {
                continue;
            }
            match inner.turn_of(keyspace, &inner.own_layouts().1) {
                Ok(Turn::Done | Turn::WaitFor(_)) => drop(resting.insert(keyspace.def.id, seen)),
                Ok(next) => inner.take_turn(keyspace, next).await,
                Err(error) => {
                    tracing::error!(
                        keyspace = keyspace.def.name, %error,
                        "replication factor change"
                    )
                }
            }
        }
    }
}

impl Inner {
    /// What this datacenter does next about a keyspace's replicas, with these as its latest layouts.
    pub(crate) fn turn_of(
        &self,
        keyspace: &KeyspaceView,
        latest: &DcLayouts,
    ) -> Result<Turn, PlacementError> {
        let Some(wanted) = &keyspace.def.wanted else { return Ok(Turn::Done) };
        let id = |(name, &replicas): (&String, &u8)| Some((self.founders().dc_id(name)?, replicas));
        let map = KeyspaceMap::new(wanted.replicas.iter().filter_map(id));
        let known = self.layouts.load();
        let stand = |dc: DcId| {
            let told = known.of(dc).map(|known| &*known.layouts);
            let layouts = if dc == self.dc { Some(latest) } else { told };
            let noted = layouts.and_then(|layouts| layouts.noted(keyspace.def.id));
            let replicas = self.layout_by(latest, keyspace, dc)?.replicas();
            Ok((dc, Stand { noted, replicas }))
        };
        let dcs = self.topology().dcs().iter().map(|dc| dc.id);
        let stands: Result<BTreeMap<_, _>, PlacementError> = dcs.map(stand).collect();
        Ok(turn(self.dc, (wanted.version, &map), &stands?))
    }

    /// A keyspace's layout in a datacenter, with `latest` as the latest ones of this.
    pub(crate) fn layout_by(
        &self,
        latest: &DcLayouts,
        keyspace: &KeyspaceView,
        dc: DcId,
    ) -> Result<Arc<Transition>, PlacementError> {
        let known = self.layouts.load();
        let told = known.of(dc).map(|known| &*known.layouts);
        let layouts = if dc == self.dc { Some(latest) } else { told };
        match layouts.and_then(|layouts| layouts.keyspaces().get(&keyspace.def.id)) {
            Some(layout) => Ok(Arc::clone(layout)),
            None => keyspace.first_layout_of(&self.options.placements, self.founders(), dc),
        }
    }

    /// Whether this datacenter could have so many replicas next: nothing moves, and it has as many nodes.
    pub(crate) fn may_step(&self, keyspace: &KeyspaceView, replicas: u8) -> bool {
        let latest = self.own_layouts().1;
        let now = self.layout_by(&latest, keyspace, self.dc);
        now.is_ok_and(|now| {
            now.is_settled() && latest.resized(keyspace.def.id, &now, replicas).is_ok()
        })
    }

    async fn take_turn(self: &Arc<Self>, keyspace: &Arc<KeyspaceView>, next: Turn) {
        let name = &keyspace.def.name;
        let asked = match self.layout_by(&self.own_layouts().1, keyspace, self.dc) {
            Ok(layout) => layout.epoch(),
            Err(error) => {
                return tracing::error!(keyspace = name, %error, "replication factor change");
            }
        };
        if let Turn::Step(replicas) = next
            && !(self.may_step(keyspace, replicas) && self.is_agreed(keyspace).await)
        {
            return;
        }
        let decide = |latest: &DcLayouts| {
            let now = self.layout_by(latest, keyspace, self.dc)?;
            // What was agreed on was this one.
            if self.turn_of(keyspace, latest)? != next || now.epoch() != asked {
                return Err(NotNow::OtherTurn);
            }
            match (next, &keyspace.def.wanted) {
                (Turn::TakeNote, Some(wanted)) => {
                    let mut after = latest.clone();
                    after.note(keyspace.def.id, wanted.version);
                    Ok(after)
                }
                (Turn::Step(replicas), _) if now.is_settled() => {
                    Ok(latest.resized(keyspace.def.id, &now, replicas)?)
                }
                _ => Err(NotNow::OtherTurn),
            }
        };
        match self.decide_layouts(WriteId(self.fresh_uuid()), decide).await {
            Ok(_) => tracing::info!(keyspace = name, ?next, "replication factor change"),
            Err(error) => {
                tracing::debug!(keyspace = name, %error, "postponed the replication factor change")
            }
        }
    }
}
