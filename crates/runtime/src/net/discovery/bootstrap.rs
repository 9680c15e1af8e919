//! What a node learns about its cluster before it opens its store.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_transport::{DiscoveryClient, DiscoveryError};
use meridian_types::NodeId;
use meridian_wire::v1::{DiscoveryRequest, DiscoveryResponse, Lineage, Member, StoredMembers};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::file;
use crate::cluster::{AddressBook, is_well_formed};

/// The pause before a seed is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// How long a sole founder listens for members. They call a missing peer about every second.
const LISTEN_FOR: Duration = Duration::from_secs(3);

/// What a node's configuration says about itself and its seeds. Addresses are `host:port`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DiscoverySettings {
    /// The cluster's name; `None` accepts that of the seeds.
    pub cluster: Option<String>,
    /// The text of the topology file or a built-in name; `None` accepts that of the seeds.
    pub topology: Option<String>,
    /// The node's ID; `None` asks a seed for it.
    pub id: Option<NodeId>,
    /// The node's name.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its rack.
    pub rack: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The seeds' internode addresses.
    pub seeds: Vec<String>,
    /// How long to wait for an ID.
    pub seed_timeout: Duration,
    /// The internode listener of the only node of a topology file, if others may have joined it.
    pub sole_founder: Option<SocketAddr>,
    /// The internode address to advertise.
    pub internode: Option<String>,
    /// Whether the operator chose that address, so that it overrides the one in the layout.
    pub is_explicit: bool,
    /// The RESP address to advertise.
    pub resp: Option<String>,
    /// The REST address to advertise.
    pub rest: Option<String>,
    /// The gRPC address to advertise.
    pub grpc: Option<String>,
}

/// The node cannot start. Nothing was written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// A seed refused the node, and would do so again.
    #[error("the seed {seed} refused this node: {why}")]
    Refused {
        /// The seed's address.
        seed: String,
        /// Its reason.
        why: String,
    },
    /// No seed accepted the node in time.
    #[error("no seed accepted this node within {timeout:?} (cluster.seed_timeout_s): {problems}")]
    TimedOut {
        /// The time limit.
        timeout: Duration,
        /// The latest problem with each seed.
        problems: String,
    },
    /// The node is its own only seed.
    #[error(
        "cluster.seeds lists only this node; add a running node, or set cluster.topology to start a \
         new cluster"
    )]
    NoOtherSeed,
    /// A node of the cluster is running, but this one cannot ask it for the members.
    #[error(
        "{name} already belongs to this cluster, but does not answer at the address that it \
         advertises; add a running member to cluster.seeds"
    )]
    SilentMember {
        /// The name of that node.
        name: String,
    },
    /// The data directory belongs to another node.
    #[error(
        "the data directory {} belongs to node {name} in datacenter {datacenter}; correct node.name \
         and node.datacenter, or use another node.data_dir", data_dir.display()
    )]
    OtherNode {
        /// The directory.
        data_dir: PathBuf,
        /// The name of its owner.
        name: String,
        /// The owner's datacenter.
        datacenter: String,
    },
}

/// A node's identity and its peers' addresses, from its data directory or from a seed.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    pub(super) client: DiscoveryClient,
    pub(super) seeds: Vec<String>,
    pub(super) own: Member,
    pub(super) topology: String,
    /// What the node had heard before this start.
    pub(super) lineage: Lineage,
    cluster: String,
    /// Earlier records, which may include one of this node.
    known: Vec<Member>,
}

impl Bootstrap {
    /// Reads the data directory and, if it is new, asks the seeds. Writes nothing.
    ///
    /// # Errors
    /// See [`SeedError`]. A node that knows its ID starts even if no seed is reachable.
    pub async fn find(
        settings: DiscoverySettings,
        client: DiscoveryClient,
    ) -> Result<Self, SeedError> {
        let mut this = Self::unknown(&settings, client);
        let (id, cluster, topology) = match (file::read(&settings.data_dir), settings.id) {
            (Some(stored), _) => this.restore(stored, &settings)?,
            (None, Some(id)) => {
                this.known = this.introduce(&this.seeds).await?;
                if let Some(address) = settings.sole_founder.filter(|_| this.known.is_empty()) {
                    this.known = this.await_members(address).await?;
                }
                (id.0, String::new(), String::new())
            }
            (None, None) => {
                let answer = this.enroll(settings.seed_timeout).await?;
                if answer.members.iter().all(|member| member.id != answer.id) {
                    tracing::info!(
                        id = answer.id,
                        "this node is not a member yet; peers refuse its links until you run \
                         `meridian layout join {}`",
                        settings.name
                    );
                }
                this.known = answer.members;
                (answer.id, answer.cluster, answer.topology)
            }
        };
        this.known.retain(is_well_formed);
        this.own.id = settings.id.map_or(id, |id| id.0);
        this.cluster = settings.cluster.unwrap_or(cluster);
        this.topology = settings.topology.unwrap_or(topology);
        Ok(this)
    }

    /// The node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId(self.own.id)
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The text of the topology file, or the name of a built-in topology.
    #[must_use]
    pub fn topology(&self) -> &str {
        &self.topology
    }

    /// The same identity with the addresses that the node has learned since it started.
    pub(crate) fn with_addresses(&self, book: &AddressBook) -> Self {
        Self { known: book.members().cloned().collect(), ..self.clone() }
    }

    pub(crate) fn address_book(&self) -> AddressBook {
        let mut book = AddressBook::default();
        self.known.iter().cloned().for_each(|member| book.supplement(member));
        book.replace(self.own.clone());
        book
    }

    fn unknown(settings: &DiscoverySettings, client: DiscoveryClient) -> Self {
        let address = |address: &Option<String>| address.clone().unwrap_or_default();
        let own = Member {
            id: settings.id.map_or(0, |id| id.0),
            name: settings.name.clone(),
            datacenter: settings.datacenter.clone(),
            rack: settings.rack.clone(),
            internode: address(&settings.internode),
            resp: address(&settings.resp),
            rest: address(&settings.rest),
            grpc: address(&settings.grpc),
            explicit: settings.is_explicit,
            ..Member::default()
        };
        let seeds = settings.seeds.iter().filter(|seed| **seed != own.internode).cloned().collect();
        let cluster = settings.cluster.clone().unwrap_or_default();
        let (topology, lineage, known) = Default::default();
        Self { client, seeds, own, topology, lineage, cluster, known }
    }

    /// Takes the stored records, and returns the stored ID, cluster name and topology.
    fn restore(
        &mut self,
        stored: StoredMembers,
        settings: &DiscoverySettings,
    ) -> Result<(u32, String, String), SeedError> {
        let StoredMembers { cluster, topology, own, peers, lineage } = stored;
        let own = own.unwrap_or_default();
        let is_other = (&own.name, &own.datacenter) != (&settings.name, &settings.datacenter);
        // With a configured ID, the store makes this check.
        if is_other && settings.id.is_none() {
            let (data_dir, Member { name, datacenter, .. }) = (settings.data_dir.clone(), own);
            return Err(SeedError::OtherNode { data_dir, name, datacenter });
        }
        let id = own.id;
        (self.known, self.lineage) = (peers, lineage.unwrap_or_default());
        self.known.push(own);
        Ok((id, cluster, topology))
    }

    fn request(&self, enroll: bool) -> DiscoveryRequest {
        DiscoveryRequest { cluster: self.cluster.clone(), sender: Some(self.own.clone()), enroll }
    }

    /// Asks each seed once for the members. As with handshakes, it takes most of the seeds to stop
    /// this node, because a refusal does not say which side is misconfigured.
    async fn introduce(&self, seeds: &[String]) -> Result<Vec<Member>, SeedError> {
        let request = &self.request(false);
        let ask = |seed| async move { (seed, self.client.ask(seed, request).await) };
        let mut asked: FuturesUnordered<_> = seeds.iter().map(String::as_str).map(ask).collect();
        let (mut refusals, mut contacted) = (Vec::new(), 0);
        while let Some((seed, answers)) = asked.next().await {
            for answer in answers {
                contacted += 1;
                match judge(answer) {
                    Ok(answer) => return Ok(answer.members),
                    Err((why, true)) => tracing::info!(seed, "cannot use the seed yet: {why}"),
                    Err((why, false)) => refusals.push((seed.to_owned(), why)),
                }
            }
        }
        let is_most = 2 * refusals.len() > contacted;
        match refusals.pop() {
            Some((seed, why)) if is_most => Err(SeedError::Refused { seed, why }),
            _ => Ok(Vec::new()),
        }
    }

    /// Tells a lost disk from a new cluster. The configuration of a sole founder names none of the
    /// nodes that joined it later, but those keep calling it. Returns their records, or none.
    #[expect(
        clippy::disallowed_methods,
        reason = "runs on real sockets, before the node has a host"
    )]
    async fn await_members(&self, address: SocketAddr) -> Result<Vec<Member>, SeedError> {
        tracing::info!("the data directory is empty; listening for members of an existing cluster");
        let (deadline, mut silent) = (Instant::now() + LISTEN_FOR, None);
        // The links report an address that cannot be bound.
        while let Ok(Ok(DiscoveryRequest { cluster, sender, enroll })) =
            timeout_at(deadline, self.client.overhear(address)).await
        {
            let Some(Member { name, internode, .. }) =
                sender.filter(|it| is_well_formed(it) && !enroll && cluster == self.cluster)
            else {
                continue;
            };
            let members = self.introduce(&[internode]).await?;
            // A node that only waits to join knows of no other.
            if members.iter().any(|member| member.joined) {
                return Ok(members);
            }
            silent = members.is_empty().then_some(name);
        }
        silent.map_or(Ok(Vec::new()), |name| Err(SeedError::SilentMember { name }))
    }

    /// Asks the seeds for an ID until one grants it or refuses for good.
    #[expect(
        clippy::disallowed_methods,
        reason = "runs on real sockets, before the node has a host"
    )]
    async fn enroll(&self, limit: Duration) -> Result<DiscoveryResponse, SeedError> {
        if self.seeds.is_empty() {
            return Err(SeedError::NoOtherSeed);
        }
        let request = &self.request(true);
        let ask = |seed: String, pause| async move {
            sleep(pause).await;
            let answers = self.client.ask(&seed, request).await;
            (seed, answers)
        };
        let mut asked: FuturesUnordered<_> =
            self.seeds.iter().map(|seed| ask(seed.clone(), Duration::ZERO)).collect();
        let mut problems: BTreeMap<String, String> =
            self.seeds.iter().map(|seed| (seed.clone(), "no answer".to_owned())).collect();
        let attempts = async {
            while let Some((seed, answers)) = asked.next().await {
                let mut reasons = Vec::new();
                for answer in answers {
                    match judge(answer) {
                        Ok(answer) => return Some(Ok(answer)),
                        Err((why, false)) => return Some(Err(SeedError::Refused { seed, why })),
                        Err((why, true)) => reasons.push(why),
                    }
                }
                reasons.sort();
                reasons.dedup();
                let why = reasons.join("; ");
                if problems.insert(seed.clone(), why.clone()).as_ref() != Some(&why) {
                    tracing::warn!(seed, "waiting for a seed: {why}");
                }
                asked.push(ask(seed, RETRY_AFTER));
            }
            None
        };
        if let Ok(Some(result)) = timeout(limit, attempts).await {
            return result;
        }
        let problems: Vec<_> =
            problems.iter().map(|(seed, why)| format!("{seed}: {why}")).collect();
        Err(SeedError::TimedOut { timeout: limit, problems: problems.join("; ") })
    }
}

/// An answer that accepts this node, or else the reason and whether to try again.
fn judge(
    answer: Result<DiscoveryResponse, DiscoveryError>,
) -> Result<DiscoveryResponse, (String, bool)> {
    match answer {
        Ok(answer) if answer.refusal.is_empty() => Ok(answer),
        Ok(answer) => Err((answer.refusal, answer.retry)),
        Err(error) => Err((error.to_string(), !matches!(error, DiscoveryError::Refused(_)))),
    }
}
