//! This node's part in vnode migrations. Vnodes move in groups, because a message, a sync or a
//! thread switch costs more than the work for one vnode.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::join_all;
use meridian_node::layouts::{
    MovesAction, MovesEvent, MovesReply, MovesRequest, Place, Source, Targets, Tenure,
};
use meridian_node::limits::PULL_BATCH;
use meridian_repair::{PullKind, Pulled};
use meridian_store::{Promise, StoreError};
use meridian_topology::Gate;
use meridian_transport::Class;
use meridian_types::{Epoch, KeyspaceId, NodeId, VnodeId};
use meridian_wire::replica::PeerBody;

use super::VnodeMigration;
use crate::env::Spawner;

/// How long a new owner may take to pull what remains of some vnodes, in milliseconds. Usually only
/// the last writes remain.
const TAKE_TIMEOUT_MS: u64 = 600_000;

/// The number of vnodes whose Paxos groups a new owner learns at a time.
const HEARD_AT_ONCE: usize = 256;

/// The pause before it asks again after too few answers, in milliseconds.
const HEAR_AGAIN_MS: u64 = 1_000;

impl VnodeMigration {
    /// Performs the migration machine's actions.
    pub(crate) fn perform(self: &Arc<Self>, actions: Vec<MovesAction>) {
        let mut groups = Groups::default();
        for action in actions {
            groups.add(self, action);
        }
        groups.begin(self);
    }

    /// Pulls vnodes that migrate to this node. `sealed` marks the final pull, which other nodes
    /// wait for.
    async fn pull_some(
        self: Arc<Self>,
        from: NodeId,
        keyspace: KeyspaceId,
        vnodes: Vec<VnodeId>,
        sealed: bool,
    ) {
        if !sealed {
            self.load.throttle_migration(vnodes.len()).await;
        }
        let told = |pulled: Vec<(VnodeId, Option<Source>)>| {
            let event =
                |(vnode, source)| MovesEvent::Pulled { place: (keyspace, vnode), from, source };
            self.env.control().tell_moves(pulled.into_iter().map(event));
        };
        // Only a full pull can be a stream.
        let (new, known): (Vec<_>, Vec<_>) = vnodes.into_iter().partition(|it| {
            !sealed
                && self.rebuild_state.is_arriving(keyspace, *it)
                && !self.store.has_streamed(keyspace, *it)
        });
        for (vnodes, kind) in [(known, PullKind::Missing), (new, PullKind::Full)] {
            if !vnodes.is_empty() {
                self.pull_all(from, keyspace, (vnodes, kind), told).await;
            }
        }
    }

    /// Stores ownership records that peers will rely on, each once this node knows the vnode's
    /// Paxos group.
    async fn store_records_when_heard(self: Arc<Self>, mut promises: Vec<(Place, Tenure)>) {
        while !self.env.is_stopping() {
            let places: Vec<Place> = promises.iter().map(|(place, _)| *place).collect();
            let open = self.reconfiguration.hear_of_registers(&places).await;
            let heard = promises.extract_if(.., |(place, _)| !open.contains(place));
            let heard: Vec<_> = heard.collect();
            if !heard.is_empty() {
                self.block(move |this| this.store_records(heard));
            }
            if promises.is_empty() {
                return;
            }
            self.env.pause(HEAR_AGAIN_MS).await;
        }
    }

    /// Drops vnodes that have left, each once its Paxos state is transferred. Most have none.
    fn drop_when_passed_on(self: &Arc<Self>, places: Vec<Place>) {
        let has_registers =
            |place: &Place| self.reconfiguration.remembers_registers(*place).unwrap_or(true);
        let (passing, free): (Vec<Place>, Vec<Place>) = places.into_iter().partition(has_registers);
        for place in passing {
            self.spawn(move |this| async move {
                if this.reconfiguration.pass_registers_on(place).await {
                    this.block(move |this| this.drop_all(vec![place]));
                }
            });
        }
        self.drop_all(free);
    }

    /// What is not dropped now is dropped after the next start.
    fn drop_all(&self, mut places: Vec<Place>) {
        places.retain(|(keyspace, vnode)| {
            self.health.check(self.store.drop_vnode(*keyspace, *vnode)).is_some()
        });
        self.report_missing(places.iter().copied());
        self.env
            .control()
            .tell_moves(places.into_iter().map(|place| MovesEvent::Dropped { place }));
    }

    /// Has an owner pull what this node has left of some vnodes. Returns whether it has all of it.
    async fn offer(&self, keyspace: KeyspaceId, vnodes: Vec<VnodeId>, to: NodeId) -> bool {
        let body = PeerBody::Moves(MovesRequest::Take { keyspace, vnodes });
        let answer = self.rpc.ask(to, Class::Background, None, body, TAKE_TIMEOUT_MS).await;
        matches!(answer, Ok(PeerBody::MovesReply(MovesReply::Taken(true))))
    }

    /// The same for a keyspace that has left this datacenter, with the owners in other datacenters.
    async fn offer_elsewhere(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> bool {
        let view = self.cluster.catalog_snapshot();
        let Some(view) = view.keyspace(keyspace) else { return false };
        let mut owners = BTreeMap::<NodeId, Vec<VnodeId>>::new();
        for vnode in vnodes {
            let replicas = view.placement.replicas(*vnode);
            if replicas.all().is_empty() {
                // This is the only copy.
                return false;
            }
            for owner in replicas.all() {
                owners.entry(*owner).or_default().push(*vnode);
            }
        }
        let offers = owners.into_iter().map(|(to, vnodes)| self.offer(keyspace, vnodes, to));
        join_all(offers).await.into_iter().all(|taken| taken)
    }

    /// Stores ownership records: applies them, syncs once for all, and then tells the machine.
    fn store_records(&self, promises: Vec<(Place, Tenure)>) {
        let promise = |((keyspace, vnode), tenure): &(Place, Tenure)| {
            let Source { gate, sound } = tenure.source();
            // A new owner is intact once it has everything that the previous owners had.
            let sound = sound && gate.complete > Epoch(0);
            let record = tenure.to_bytes();
            self.store.promise(*keyspace, *vnode, Promise { gate, sound, record: &record })
        };
        let kept: Result<Vec<bool>, StoreError> = promises.iter().map(promise).collect();
        let became_sound = match kept.and_then(|kept| self.store.sync().map(|()| kept)) {
            Ok(became_sound) => became_sound,
            // The machine keeps waiting, so no peer learns of a record that may not be durable.
            Err(error) => return self.health.note_storage_error(&error),
        };
        self.env
            .control()
            .tell_moves(promises.iter().map(|(place, _)| MovesEvent::Stored { place: *place }));
        let mut sound = Vec::new();
        for ((place, tenure), became_sound) in promises.into_iter().zip(became_sound) {
            if !tenure.source().sound {
                self.prove(place);
            } else if became_sound {
                // A rebuild of this vnode may have started meanwhile.
                sound.push(place);
            }
        }
        self.report_missing(sound);
    }

    /// Reports for each vnode whether it needs a rebuild.
    fn report_missing(&self, places: impl IntoIterator<Item = Place>) {
        let mut keyspaces = BTreeMap::<KeyspaceId, Vec<VnodeId>>::new();
        for (keyspace, vnode) in places {
            keyspaces.entry(keyspace).or_default().push(vnode);
        }
        for (keyspace, vnodes) in keyspaces {
            self.rebuild_state.report_missing(keyspace, &vnodes);
        }
    }

    /// Pulls all that a node has of some vnodes, and returns whether every pull completed. Once a
    /// vnode's rows are durable, the machine gets the source's state from the first page, or `None`
    /// for an incomplete pull.
    pub(super) async fn pull_all(
        self: &Arc<Self>,
        from: NodeId,
        keyspace: KeyspaceId,
        (vnodes, kind): (Vec<VnodeId>, PullKind),
        told: impl Fn(Vec<(VnodeId, Option<Source>)>),
    ) -> bool {
        let mut all = true;
        let mut pulls = pin!(self.anti_entropy.pull_each(from, keyspace, vnodes, kind));
        while let Some(ended) = pulls.next().await {
            let is_durable =
                self.health.check_job(self.off_thread(|this| this.store.sync()).await).is_some();
            let source = |Pulled { fence, from_sound: sound, .. }| {
                let gate = Gate { fence, complete: Epoch(0) };
                Source { gate, sound }
            };
            let durable = |(vnode, pulled): (VnodeId, Option<Pulled>)| {
                (vnode, pulled.filter(|_| is_durable).map(source))
            };
            let sources: Vec<_> = ended.into_iter().map(durable).collect();
            all &= sources.iter().all(|(_, source)| source.is_some());
            told(sources);
        }
        all
    }

    /// Starts the rebuild of a vnode, if this node is responsible for it.
    fn prove(&self, (keyspace, vnode): Place) {
        if !self.replica.is_joining(keyspace, vnode)
            && let Err(error) = self.rebuild_state.judge_some(keyspace, &[vnode])
        {
            return self.health.note_storage_error(&error);
        }
        self.rebuild_state.report_missing(keyspace, &[vnode]);
    }
}

/// Actions grouped for batching.
#[derive(Default)]
struct Groups {
    promises: Vec<(Place, Tenure)>,
    /// Ownership records that peers will rely on.
    joined: Vec<(Place, Tenure)>,
    confirms: BTreeMap<(NodeId, KeyspaceId), Targets>,
    /// The vnodes to pull, by source, keyspace and whether the source is sealed.
    pulls: BTreeMap<(NodeId, KeyspaceId, bool), Vec<VnodeId>>,
    offers: BTreeMap<(NodeId, KeyspaceId), Vec<VnodeId>>,
    drops: Vec<Place>,
}

impl Groups {
    fn add(&mut self, migration: &Arc<VnodeMigration>, action: MovesAction) {
        match action {
            MovesAction::Store { place, tenure }
                if tenure.gate().complete > Epoch(0)
                    && migration.replica.is_joining(place.0, place.1) =>
            {
                self.joined.push((place, tenure));
            }
            MovesAction::Store { place, tenure } => self.promises.push((place, tenure)),
            MovesAction::AskSeal { node, keyspace, vnodes } => {
                migration.send_request(node, MovesRequest::Seal { keyspace, vnodes });
            }
            MovesAction::ConfirmSeal { to, place: (keyspace, vnode), since } => {
                self.confirms.entry((to, keyspace)).or_default().push((vnode, since));
            }
            MovesAction::Pull { place: (keyspace, vnode), from, sealed } => {
                self.pulls.entry((from, keyspace, sealed)).or_default().push(vnode);
            }
            MovesAction::Offer { place: (keyspace, vnode), to } => {
                self.offers.entry((to, keyspace)).or_default().push(vnode);
            }
            MovesAction::Drop { place } => self.drops.push(place),
            MovesAction::Learn { keyspace: _, from } => {
                migration.layout_chain.ask_for_layouts(from, migration.env.dc())
            }
        }
    }

    fn begin(self, migration: &Arc<VnodeMigration>) {
        let Self { promises, joined, confirms, pulls, offers, drops } = self;
        if !promises.is_empty() {
            migration.block(move |this| this.store_records(promises));
        }
        for some in joined.chunks(HEARD_AT_ONCE).map(<[_]>::to_vec) {
            migration.spawn(move |this| this.store_records_when_heard(some));
        }
        for ((to, keyspace), vnodes) in confirms {
            migration.send_request(to, MovesRequest::Sealed { keyspace, vnodes });
        }
        for ((from, keyspace, sealed), vnodes) in pulls {
            for some in vnodes.chunks(PULL_BATCH).map(<[_]>::to_vec) {
                migration.spawn(move |this| this.pull_some(from, keyspace, some, sealed));
            }
        }
        for ((to, keyspace), vnodes) in offers {
            migration.spawn(move |this| async move {
                this.pending.settle_before_leaving(keyspace, &vnodes).await;
                let done = match to == this.env.id() {
                    true => this.offer_elsewhere(keyspace, &vnodes).await,
                    false => this.offer(keyspace, vnodes.clone(), to).await,
                };
                let taken = |vnode| MovesEvent::Taken { place: (keyspace, vnode), by: to, done };
                this.env.control().tell_moves(vnodes.into_iter().map(taken));
            });
        }
        if !drops.is_empty() {
            migration.block(move |this| this.drop_when_passed_on(drops));
        }
    }
}
