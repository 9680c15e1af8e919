//! Registers of vnodes that change their owners: nobody who joins begins others, and nobody who leaves drops what
//! has not passed on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use meridian_node::layouts::Place;
use meridian_register::{
    Encoded, Founding, Membership, RegisterReply, RegisterRequest, Scope, Seat,
};
use meridian_service::CallContext;
use meridian_store::{RegisterError, VnodeRegisters};
use meridian_types::{Epoch, KeyspaceId, NodeId, RequestId, VnodeId};

use super::seats::{SEAT_MS, read};
use super::succession::RegistersOf;
use crate::node::Inner;
use crate::put::millis;

/// How long after an attempt that failed the next one begins, in milliseconds.
const AGAIN_MS: u64 = 1_000;

const SCOPES: [Scope; 2] = [Scope::Datacenter, Scope::Cluster];

impl Inner {
    /// Whether this node may agree to begin a vnode's registers: nobody who joins the vnode would hear of it, if it
    /// is about to leave.
    pub(super) fn may_begin_registers(&self, of: RegistersOf) -> bool {
        if !self.has_changed(of.keyspace) {
            return true;
        }
        let view = self.catalog.load();
        let Some(keyspace) = view.keyspace(of.keyspace) else { return false };
        let ownership = keyspace.placement.replicas(of.vnode).ownership(self.dc);
        let fence = self.store.gate(of.keyspace, of.vnode).map_or(Epoch(0), |gate| gate.fence);
        ownership
            .is_some_and(|it| it.held.contains(self.id) && fence <= it.alone.max(it.held.since))
    }

    /// Has this node hear of the registers of some vnodes from those whose place it takes, before anybody relies on it:
    /// otherwise it would begin others. The vnodes that it must hear more of.
    pub(crate) async fn hear_of_registers(self: &Arc<Self>, places: &[Place]) -> BTreeSet<Place> {
        let joining = places.iter().filter(|(keyspace, vnode)| self.is_joining(*keyspace, *vnode));
        let holders: Vec<_> = joining.map(|place| (*place, self.holders(*place))).collect();
        let mut asks = BTreeMap::<(NodeId, KeyspaceId), Vec<VnodeId>>::new();
        for ((keyspace, vnode), (must, may)) in &holders {
            for node in must.iter().chain(may) {
                asks.entry((*node, *keyspace)).or_default().push(*vnode);
            }
        }
        let deadline = self.host.now().plus(AGAIN_MS);
        let asked = asks.into_iter().map(|((node, keyspace), vnodes)| async move {
            let request = RegisterRequest::Foundings { keyspace, vnodes };
            match self.ask_acceptor(None, node, request, deadline).await.1 {
                Some(RegisterReply::Foundings(known)) => Some(((node, keyspace), known)),
                _ => None,
            }
        });
        let answers: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        let mut latest = BTreeMap::<RegistersOf, Founding>::new();
        for ((_, keyspace), known) in &answers {
            for (vnode, scope, founding) in known {
                let of = RegistersOf { keyspace: *keyspace, vnode: *vnode, scope: *scope };
                if latest.get(&of).is_none_or(|it| it.epoch < founding.epoch) {
                    latest.insert(of, founding.clone());
                }
            }
        }
        if !latest.is_empty() && !self.note_foundings(latest).await {
            return holders.into_iter().map(|(place, _)| place).collect();
        }
        let is_open = |((keyspace, _), (must, may)): &(Place, (Vec<NodeId>, Vec<NodeId>))| {
            let has_said = |node: &NodeId| answers.contains_key(&(*node, *keyspace));
            let any_other = may.is_empty() || may.iter().any(has_said);
            !must.iter().all(has_said) || (must.is_empty() && !any_other)
        };
        holders.into_iter().filter(is_open).map(|(place, _)| place).collect()
    }

    /// Remembers who decides registers; whether that is durable.
    async fn note_foundings(self: &Arc<Self>, latest: BTreeMap<RegistersOf, Founding>) -> bool {
        let noted = self.off_thread(move |inner| {
            latest.iter().try_for_each(|(of, founding)| inner.note_acceptors(*of, founding))
        });
        match noted.await {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                self.note_storage_failure(&error);
                false
            }
            Err(_given_up) => false,
        }
    }

    /// Who decides the registers of some vnodes, as far as this node has heard. Waits for the disk.
    pub(super) fn foundings(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Scope, Founding)>, RegisterError> {
        let mut known = Vec::new();
        for (vnode, scope) in vnodes.iter().flat_map(|vnode| SCOPES.map(|scope| (*vnode, scope))) {
            let part = self.part_in(RegistersOf { keyspace, vnode, scope })?;
            known.extend(part.founding.map(|founding| (vnode, scope, founding)));
        }
        Ok(known)
    }

    /// Whether this node remembers anything of a vnode's registers. Waits for the disk.
    pub(crate) fn remembers_registers(
        &self,
        (keyspace, vnode): Place,
    ) -> Result<bool, RegisterError> {
        for scope in SCOPES {
            let of = RegistersOf { keyspace, vnode, scope }.kept();
            let has_seat = self.registers.change_seat(of, |it| Ok((None, it.is_some())))?;
            if has_seat || !self.registers.page(of, None, 0)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn note_acceptors(&self, of: RegistersOf, founding: &Founding) -> Result<(), RegisterError> {
        self.registers.change_seat(of.kept(), |stored| {
            let mut membership = read(stored.as_ref())?;
            let is_news = membership.hear(founding);
            Ok((is_news.then(|| membership.to_bytes()), ()))
        })
    }

    /// Who holds a vnode in this datacenter and can still be asked: those that leave, and the others.
    fn holders(&self, (keyspace, vnode): Place) -> (Vec<NodeId>, Vec<NodeId>) {
        let (view, layouts) = (self.catalog.load(), self.layouts.load());
        let ownership =
            view.keyspace(keyspace).and_then(|it| it.placement.replicas(vnode).ownership(self.dc));
        let Some(ownership) = ownership else { return <_>::default() };
        let layout = layouts.of(self.dc).and_then(|it| it.layouts.keyspaces().get(&keyspace));
        let gone = layout.map_or(&[][..], |layout| layout.gone());
        let held = ownership.held.nodes.iter().copied();
        let held = held.filter(|node| *node != self.id && !gone.contains(node));
        held.partition(|node| ownership.leaving().any(|leaving| leaving == *node))
    }

    /// Has the registers of a vnode that has left this node pass on to its owners, and forgets them. Waits for as
    /// long as that takes. Whether the vnode may be dropped: what has not passed on when the node stops, it keeps
    /// and passes on after its next start.
    pub(crate) async fn pass_registers_on(self: &Arc<Self>, place: Place) -> bool {
        let (keyspace, vnode) = place;
        for scope in SCOPES {
            let of = RegistersOf { keyspace, vnode, scope };
            loop {
                let part = self.off_thread(move |inner| inner.part_in(of)).await;
                let Ok(Ok(part)) = part else { return false };
                let owners = self.acceptors_of(of);
                // Where nobody holds the vnode, nobody will ask for them.
                if part.seat == Seat::default() || owners.is_empty() {
                    break;
                }
                if owners.contains(&self.id) {
                    return true;
                }
                if self.tend(of).await {
                    break;
                }
                if self.is_stopping() {
                    return false;
                }
                self.host.pause(AGAIN_MS).await;
            }
            let forgotten = self.off_thread(move |inner| inner.registers.forget(of.kept())).await;
            if let Ok(Err(error)) = forgotten {
                self.note_storage_failure(&error);
            }
        }
        true
    }

    fn part_in(&self, of: RegistersOf) -> Result<Membership, RegisterError> {
        self.registers.change_seat(of.kept(), |stored| Ok((None, read(stored.as_ref())?)))
    }

    /// Has the replicas of a vnode decide its registers, if these have begun; whether they do.
    async fn tend(self: &Arc<Self>, of: RegistersOf) -> bool {
        let timeout = Duration::from_millis(SEAT_MS);
        let context = CallContext { id: RequestId(self.fresh_uuid()), timeout };
        let deadline = self.host.now().plus(millis(timeout));
        match self.settle_registers(&context, of, Epoch(0), deadline).await {
            Ok(_epoch) => true,
            Err(error) => {
                tracing::debug!(
                    %error, vnode = %of.vnode,
                    "Paxos reconfiguration is waiting for replicas"
                );
                false
            }
        }
    }

    /// Looks after the registers that this node has a part in, when others may hold their vnodes: of each vnode
    /// the first replica that runs does it.
    pub(crate) fn tend_registers(self: &Arc<Self>) {
        if self.proposers.tends.swap(true, Ordering::AcqRel) {
            return;
        }
        self.spawn(|inner| async move {
            while !inner.is_stopping() {
                let known = inner.layouts.load().versions();
                let all_settled = inner.tend_all().await;
                if all_settled && inner.layouts.load().versions() == known {
                    break;
                }
                inner.host.pause(AGAIN_MS).await;
            }
            inner.proposers.tends.store(false, Ordering::Release);
        });
    }

    async fn tend_all(self: &Arc<Self>) -> bool {
        let seats = self.off_thread(|inner| inner.registers.seats()).await;
        let mut all_settled = true;
        for (of, seat) in seats.ok().and_then(Result::ok).unwrap_or_default() {
            let VnodeRegisters { keyspace, vnode, scope } = of;
            let Some(scope) = Scope::from_number(scope.into()) else { continue };
            let of = RegistersOf { keyspace, vnode, scope };
            let Ok(Membership { founding: Some(founding), .. }) = Membership::from_bytes(&seat)
            else {
                continue;
            };
            let owners = self.acceptors_of(of);
            let first = owners.iter().find(|node| self.is_alive(**node));
            if !founding.acceptors.is_of(&owners) && first == Some(&self.id) {
                all_settled &= self.tend(of).await;
            }
        }
        all_settled
    }
}
