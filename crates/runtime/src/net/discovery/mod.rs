//! Finds the addresses of peers (docs/internals/membership.md#addresses).
//!
//! Gossip cannot do this, because it runs over links and a link needs both addresses. Records have
//! no versions: an address is kept while its link is up, and replaced only while it is down. A
//! second process with a member's identity therefore cannot displace the first.

mod admission;
mod bootstrap;
mod file;
mod lineage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join_all, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_store::{Store, StoreError};
use meridian_topology::NodeInfo;
use meridian_transport::{DiscoveryError, LinkState, PeerState};
use meridian_types::{Incarnation, NodeId};
use meridian_wire::v1::{DiscoveryRequest, DiscoveryResponse, Lineage, Member, StoredMembers};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::rpc::Rpc;
use crate::cluster::{AddressBook, ClusterView, is_well_formed};
use crate::env::{Env, Spawner, spawner};
use admission::{Known, Refusal, Waiting};
pub use bootstrap::{Bootstrap, DiscoverySettings, SeedError};

/// The interval between two rounds of requests.
const ROUND_MS: u64 = 1_000;

/// The interval grows for each so many peers.
const PEERS_AT_FULL_RATE: u64 = 12;

/// Each answer lists all members, so a round asks fewer peers in a larger cluster.
const RECORDS_PER_ROUND: usize = 100;

/// The pause after a failed write of the members file.
const STORE_RETRY_MS: u64 = 10_000;

/// The minimum time between two warnings about refused requests.
const WARN_EVERY_MS: u64 = 60_000;

/// Advertises this node's addresses, learns those of its peers, and answers as a seed.
pub(crate) struct Discovery {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    /// `None` on a host without discovery, such as the simulator.
    pub(crate) bootstrap: Option<Bootstrap>,
    /// That of the data directory, unless the disk was full at the start.
    pub(crate) first_incarnation: Option<Incarnation>,
    /// What the peers have told since the start.
    pub(crate) heard: Mutex<Lineage>,
    pub(crate) waiting: Mutex<Waiting>,
    /// The peers whose records came from the address that this node dials.
    pub(crate) confirmed: Mutex<BTreeSet<NodeId>>,
    pub(crate) changed: Notify,
}

impl Discovery {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        if let Some(bootstrap) = &self.bootstrap {
            tokio::join!(self.keep_stored(bootstrap), self.keep_asking(bootstrap));
        }
    }

    /// Asks the peers without a link whether this node was removed while it was down.
    pub(crate) async fn check_membership(self: &Arc<Self>) {
        let Some(bootstrap) = &self.bootstrap else { return };
        let unlinked = self.links().into_values().filter(|it| !is_up(it) && !it.address.is_empty());
        let asked = Vec::from_iter(unlinked.map(|link| self.ask(bootstrap, link.address)));
        select(join_all(asked), self.env.sleep(self.env.now().plus(ROUND_MS))).await;
    }

    /// The members and their addresses. A node that has not joined leaves itself out.
    pub(crate) fn members(&self) -> Vec<Member> {
        let (me, links, layouts) = (self.env.id(), self.links(), self.cluster.layouts());
        let book = self.cluster.address_book().map(|book| book.clone()).unwrap_or_default();
        let in_layouts: BTreeSet<NodeId> = layouts.nodes().map(|node| node.id).collect();
        let is_member = |node: &&NodeInfo| {
            node.id != me
                || in_layouts.contains(&me)
                || self.cluster.initial_topology().node(me).is_some()
        };
        let member = |node: &NodeInfo| {
            let (known, link) =
                (book.get(node.id).cloned().unwrap_or_default(), links.get(&node.id));
            let route = link.filter(|_| known.internode.is_empty()).map(|it| it.address.clone());
            Member {
                id: node.id.0,
                name: node.name.clone(),
                datacenter: self.cluster.dc_name_of(node.id).to_owned(),
                rack: node.rack.clone(),
                reached_at: route.unwrap_or_default(),
                linked: link.is_some_and(is_up),
                joined: in_layouts.contains(&node.id)
                    && self.env.options().topology.node(node.id).is_none(),
                ..known
            }
        };
        self.cluster.topology().nodes().iter().filter(is_member).map(member).collect()
    }

    /// The cluster's lineage, as far as this node knows it.
    pub(crate) fn lineage(&self) -> Result<Lineage, StoreError> {
        let mut all = lineage::of_store(&self.store, self.env.id(), self.first_incarnation)?;
        lineage::join(&mut all, &self.inherited());
        Ok(all)
    }

    fn inherited(&self) -> Lineage {
        let mut all = self.bootstrap.as_ref().map(|it| it.lineage.clone()).unwrap_or_default();
        lineage::join(&mut all, &self.heard.lock());
        all
    }

    /// The running nodes that are not members yet.
    pub(crate) fn waiting(&self) -> Vec<Member> {
        self.waiting.lock().list(self.known(), self.env.now())
    }

    /// Answers a request whose secret and certificate the transport has checked.
    pub(crate) fn answer(&self, request: DiscoveryRequest) -> Option<DiscoveryResponse> {
        let bootstrap = self.bootstrap.as_ref()?;
        let cluster = self.env.options().cluster.clone();
        let mut response = DiscoveryResponse { sender: self.own(), ..Default::default() };
        let accepted = match request.sender.filter(is_well_formed) {
            _ if !request.cluster.is_empty() && request.cluster != cluster => {
                Err(Refusal::for_good(format!(
                    "the seed belongs to cluster `{cluster}`; correct cluster.name or cluster.seeds"
                )))
            }
            None => Err(Refusal::for_good("a name or address is empty or too long".to_owned())),
            Some(sender) if request.enroll => self.enroll(&sender).map(|id| {
                (response.id, response.topology) = (id.0, bootstrap.topology.clone());
            }),
            Some(sender) => {
                response.version_without_caller = self.cluster.version_without(&sender);
                self.hear_caller(sender)
            }
        };
        match accepted {
            Ok(()) => (response.members, response.lineage) = (self.members(), self.lineage().ok()),
            Err(Refusal { why, retry }) => (response.refusal, response.retry) = (why, retry),
        }
        Some(DiscoveryResponse { cluster, ..response })
    }

    fn enroll(&self, node: &Member) -> Result<NodeId, Refusal> {
        if !self.cluster.is_informed() {
            return Err(Refusal::for_now("the seed is starting, or has not joined yet".to_owned()));
        }
        if self.cluster.is_removed_dc(&node.datacenter) {
            let why = format!("datacenter `{}` was removed from the cluster", node.datacenter);
            return Err(Refusal::for_good(why));
        }
        let links = self.links();
        let is_running = |id| id == self.env.id() || links.get(&id).is_some_and(is_up);
        self.waiting.lock().enroll(node, self.known(), is_running, self.env.now())
    }

    fn hear_caller(&self, caller: Member) -> Result<(), Refusal> {
        if !self.is_known(&caller) {
            if self.cluster.is_removed_dc(&caller.datacenter) {
                return Ok(());
            }
            return self.waiting.lock().note(caller, self.known(), self.env.now());
        }
        let links = self.links();
        self.edit_book(|book| self.hear_first_hand(book, caller, None, &links));
        Ok(())
    }

    /// Takes a member's own record, which is an answer from `asked` or else a request.
    fn hear_first_hand(
        &self,
        book: &mut AddressBook,
        member: Member,
        asked: Option<&str>,
        links: &BTreeMap<NodeId, PeerState>,
    ) {
        let Some(link) = links.get(&NodeId(member.id)) else { return };
        if asked == Some(&link.address) {
            self.confirmed.lock().insert(link.id);
            book.replace(member);
        } else if !is_up(link) {
            book.replace(member);
        } else if !book.agrees_with(&member) {
            // This may be a second process. The one on the link decides.
            self.confirmed.lock().remove(&link.id);
        }
    }

    fn hear_answer(&self, asked: &str, answer: DiscoveryResponse) {
        let links = self.links();
        let sender = answer.sender.filter(|it| is_well_formed(it) && self.is_known(it));
        let (known, unknown): (Vec<_>, Vec<_>) =
            answer.members.into_iter().filter(is_well_formed).partition(|it| self.is_known(it));
        let is_new =
            |it: &Member| it.joined && self.cluster.topology().node(NodeId(it.id)).is_none();
        let new: Vec<Member> = unknown.into_iter().filter(is_new).collect();
        // Joining two clusters would let the tables and layouts of one replace those of the other.
        if let Some(member) = new.first().filter(|_| self.cluster.has_always_been_alone()) {
            return self.cluster.note_earlier_cluster(&member.name);
        }
        // A node that only waits to join may come from a cluster that was lost.
        let is_member = |it: &Member| known.iter().any(|member| member.id == it.id);
        if let Some(theirs) = answer.lineage.filter(|_| sender.as_ref().is_some_and(is_member))
            && lineage::join(&mut self.heard.lock(), &theirs)
        {
            self.changed.notify_one();
        }
        self.edit_book(|book| {
            for member in known {
                match links.get(&NodeId(member.id)) {
                    Some(link) if member.linked && !is_up(link) => book.correct(member),
                    Some(_) => book.supplement(member),
                    None => {}
                }
            }
            new.into_iter().for_each(|member| book.supplement(member));
            if let Some(sender) = sender {
                self.hear_first_hand(book, sender, Some(asked), &links);
            }
        });
    }

    /// Changes the address book, and passes the result to the topology, the links and the disk.
    fn edit_book(&self, edit: impl FnOnce(&mut AddressBook)) {
        let Some(mut book) = self.cluster.address_book() else { return };
        let before = book.clone();
        edit(&mut book);
        if *book == before {
            return;
        }
        for member in book.members().filter(|it| !it.internode.is_empty()) {
            let old = before.get(NodeId(member.id)).map_or("", |old| &old.internode);
            if !old.is_empty() && old != member.internode {
                let (peer, address) = (&member.name, &member.internode);
                tracing::info!(%peer, %address, "the peer has a new address");
            }
        }
        drop(book);
        self.cluster.refresh_topology(|| self.rpc.refresh_peers());
        self.cluster.refresh_addresses(|| self.rpc.refresh_peers());
        self.changed.notify_one();
    }

    async fn keep_asking(self: &Arc<Self>, bootstrap: &Bootstrap) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut round, mut next_warning) = (self.env.now(), self.env.now());
        loop {
            let (address, answers): (String, Vec<_>) = tokio::select! {
                biased;
                () = self.env.sleep(round) => {
                    round = self.env.now().plus(self.round_ms());
                    self.cluster.forget_silent_cluster();
                    let targets = self.targets(&bootstrap.seeds).into_iter();
                    let idle = targets.filter(|address| busy.insert(address.clone()));
                    running.extend(idle.map(|address| self.ask(bootstrap, address)));
                    continue;
                }
                Some(answered) = running.next() => answered,
            };
            busy.remove(&address);
            for answer in answers {
                if let Some(why) = self.hear(&address, answer)
                    && self.env.now() >= next_warning
                {
                    next_warning = self.env.now().plus(WARN_EVERY_MS);
                    tracing::warn!(%address, "a node refused to exchange addresses: {why}");
                }
            }
        }
    }

    async fn ask(
        self: &Arc<Self>,
        bootstrap: &Bootstrap,
        address: String,
    ) -> (String, Vec<Result<DiscoveryResponse, DiscoveryError>>) {
        let cluster = self.env.options().cluster.clone();
        let request = DiscoveryRequest { cluster, sender: self.own(), enroll: false };
        let answers = bootstrap.client.ask(&address, &request).await;
        let version = answers.iter().flatten().map(|it| it.version_without_caller).max();
        if let Some(version) = version.filter(|it| self.cluster.is_removed_by(*it)) {
            let _stopping =
                self.off_thread(move |this| this.cluster.note_version_without_me(version)).await;
        }
        (address, answers)
    }

    /// Handles one outcome of a request, and returns the reason if it is a refusal.
    fn hear(
        &self,
        asked: &str,
        answer: Result<DiscoveryResponse, DiscoveryError>,
    ) -> Option<String> {
        match answer {
            Ok(answer) if answer.refusal.is_empty() => self.hear_answer(asked, answer),
            Ok(DiscoveryResponse { refusal: why, .. }) | Err(DiscoveryError::Refused(why)) => {
                return Some(why);
            }
            Err(error) => tracing::debug!(address = asked, "cannot exchange addresses: {error}"),
        }
        None
    }

    /// Each request costs a connection. A node that lacks an address, or any link, cannot wait long.
    fn round_ms(&self) -> u64 {
        let links = self.links();
        let is_urgent =
            links.values().any(|it| it.address.is_empty()) || !links.values().any(is_up);
        let stretch = (links.len() as u64).div_ceil(PEERS_AT_FULL_RATE).max(1);
        ROUND_MS
            * if is_urgent {
                stretch.isqrt()
            } else {
                stretch * self.cluster.pacing().stretch().isqrt()
            }
    }

    /// The addresses to ask in one round: some peers that are unreachable or unconfirmed and, while
    /// one is unreachable, a reachable peer and a seed that may know its new address.
    fn targets(&self, seeds: &[String]) -> BTreeSet<String> {
        let (up, down): (Vec<_>, Vec<_>) = self.links().into_values().partition(is_up);
        let mut confirmed = self.confirmed.lock();
        confirmed.retain(|id| up.iter().any(|link| link.id == *id));
        let unconfirmed = up.iter().filter(|link| !confirmed.contains(&link.id));
        let mut asked = Vec::from_iter(unconfirmed.chain(&down));
        asked.sort_by_cached_key(|_| self.env.random());
        asked.truncate(RECORDS_PER_ROUND.div_ceil(up.len() + down.len() + 1));
        let callers =
            if self.cluster.has_always_been_alone() { self.waiting() } else { Vec::new() };
        let mut targets: Vec<&String> = asked.iter().map(|it| &it.address).collect();
        // A node may have returned to the address in `[peers]` from which it once moved away.
        let configured = self.env.options().peers.iter();
        let configured =
            configured.filter(|(id, _)| asked.iter().any(|link| link.id == *id && !is_up(link)));
        targets.extend(configured.map(|(_, address)| address));
        if up.is_empty() {
            targets.extend(seeds);
            // After a lost disk, a caller that seems to wait may be a member that this node forgot.
            targets.extend(callers.iter().map(|caller| &caller.internode));
        } else if !down.is_empty() {
            targets.extend(self.pick(&up).map(|link| &link.address));
            targets.extend(self.pick(seeds));
        }
        targets.into_iter().filter(|address| !address.is_empty()).cloned().collect()
    }

    fn pick<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        items.get(usize::try_from(self.env.random().checked_rem(items.len() as u64)?).ok()?)
    }

    /// Writes the members file at the start and after each change.
    async fn keep_stored(self: &Arc<Self>, bootstrap: &Bootstrap) {
        loop {
            let bytes = file::encode(&self.to_store(bootstrap));
            let write = move |this: &Arc<Self>| file::write(&this.env.options().data_dir, &bytes);
            if let Ok(Err(error)) = self.off_thread(write).await {
                tracing::warn!(%error, "cannot store the members' addresses; a restart may need a seed");
                self.env.pause(STORE_RETRY_MS).await;
            } else {
                self.changed.notified().await;
            }
        }
    }

    fn to_store(&self, bootstrap: &Bootstrap) -> StoredMembers {
        let mut peers = Vec::new();
        if let Some(mut book) = self.cluster.address_book() {
            // A node that has not learned the layouts cannot tell a removed member from a new one.
            if self.cluster.is_informed() {
                book.retain(|id| self.cluster.topology().node(id).is_some());
            }
            let others = book.members().filter(|it| it.id != self.env.id().0);
            peers.extend(others.map(|it| Member { joined: false, ..it.clone() }));
        }
        let (cluster, topology) = (self.env.options().cluster.clone(), bootstrap.topology.clone());
        StoredMembers { cluster, topology, own: self.own(), peers, lineage: Some(self.inherited()) }
    }

    fn own(&self) -> Option<Member> {
        let own = self.cluster.address_book()?.get(self.env.id())?.clone();
        Some(Member { joined: false, ..own })
    }

    fn is_known(&self, member: &Member) -> bool {
        self.cluster.topology().node(NodeId(member.id)).is_some_and(|it| it.name == member.name)
    }

    fn known(&self) -> Known<'_> {
        Known { current: self.cluster.topology(), initial: self.cluster.initial_topology() }
    }

    fn links(&self) -> BTreeMap<NodeId, PeerState> {
        let states = self.rpc.links().map(|links| links.states()).unwrap_or_default();
        states.into_iter().map(|link| (link.id, link)).collect()
    }
}

spawner!(Discovery);

fn is_up(link: &PeerState) -> bool {
    link.state != LinkState::Down
}
