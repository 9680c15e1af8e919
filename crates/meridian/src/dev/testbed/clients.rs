//! Puts proxies between the nodes and their clients, where a run needs them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use meridian_chaos::application::{ClientLinks, Traffic};
use meridian_chaos::fault::{Fault, NodeFault};
use meridian_chaos::schedule::Schedule;
use meridian_types::NodeId;

use super::Addresses;
use crate::dev::ports::{Ports, local};

/// The SDKs also use the address that a node advertises. A node can advertise another host but not
/// another port, so a proxy listens at this loopback address on the node's own port.
pub(super) const ADVERTISED_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// How clients reach the nodes.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) links: ClientLinks,
    /// The addresses for the built-in clients.
    pub(crate) built_in: BTreeMap<NodeId, Addresses>,
    /// The addresses for the user's application, if there is one.
    pub(crate) application: BTreeMap<NodeId, Addresses>,
}

impl Clients {
    pub(super) async fn add(
        &mut self,
        (node, ports): (NodeId, Ports),
        schedule: &Schedule,
        has_application: bool,
    ) -> Result<()> {
        let cut = Fault::Node { node, what: NodeFault::CutClients {} };
        let addresses = if schedule.planned().iter().any(|planned| planned.fault == cut) {
            self.open(node, ports, [Traffic::BuiltIn; 2]).await?
        } else {
            let [grpc, resp, rest] =
                [ports.grpc, ports.resp, ports.rest].map(|port| local(port).to_string());
            Addresses { grpc, resp, rest }
        };
        self.built_in.insert(node, addresses);
        if has_application {
            let addresses = self.open(node, ports, [Traffic::Http, Traffic::Resp]).await?;
            self.application.insert(node, addresses);
            for (traffic, port) in [
                (Traffic::Http, ports.grpc),
                (Traffic::Http, ports.rest),
                (Traffic::Resp, ports.resp),
            ] {
                let advertised = SocketAddr::from((ADVERTISED_HOST, port));
                self.links.open(node, traffic, advertised, local(port)).await?;
            }
        }
        Ok(())
    }

    async fn open(
        &mut self,
        node: NodeId,
        ports: Ports,
        [http, resp]: [Traffic; 2],
    ) -> Result<Addresses> {
        let links = &mut self.links;
        Ok(Addresses {
            grpc: links.open(node, http, local(0), local(ports.grpc)).await?.to_string(),
            resp: links.open(node, resp, local(0), local(ports.resp)).await?.to_string(),
            rest: links.open(node, http, local(0), local(ports.rest)).await?.to_string(),
        })
    }
}
