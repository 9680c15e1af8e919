//! The text of the configuration files that `init` writes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use anyhow::Result;
use meridian_tls::Authority;
use serde::{Deserialize, Serialize};
use toml::Value;

pub(super) const CONFIG: &str = "meridian.toml";
pub(super) const TOPOLOGY: &str = "topology.toml";
pub(super) const SECRET: &str = "cluster.secret";
pub(super) const PASSWORD: &str = "client.password";
pub(super) const CERTIFICATE: &str = "node.crt";
pub(super) const KEY: &str = "node.key";
pub(super) const PLAN: &str = "init.toml";

const DEFAULT_PORT: u16 = 5_001;

/// The distances of the client ports from the internode port.
const RESP: u16 = 2_000;
const REST: u16 = 3_000;
const GRPC: u16 = 4_000;

/// The settings that all nodes share. They are stored for `init --add`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterPlan {
    pub(super) name: String,
    pub(super) seeds: Vec<String>,
    pub(super) data_dir: String,
    pub(super) tls: bool,
}

impl ClusterPlan {
    pub(super) fn to_toml(&self) -> Result<String> {
        Ok(format!("# The defaults of `meridian init --add`.\n{}", toml::to_string(self)?))
    }
}

/// A node's host and internode port.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Endpoint {
    host: String,
    port: u16,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if text.parse::<IpAddr>().is_err() && !text.ends_with(']') => {
                (host, port.parse().ok())
            }
            _ => (text, Some(DEFAULT_PORT)),
        };
        let last = u16::MAX - GRPC;
        let port = port.filter(|port| (1..=last).contains(port));
        let port = port.ok_or_else(|| format!("the port must be from 1 to {last}"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { host, port })
    }
}

impl Endpoint {
    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn internode(&self) -> String {
        self.address(0)
    }

    pub(super) fn grpc(&self) -> String {
        self.address(GRPC)
    }

    fn address(&self, offset: u16) -> String {
        match self.host.parse::<IpAddr>() {
            Ok(_) => self.listen(offset).to_string(),
            Err(_) => format!("{}:{}", self.host, self.port + offset),
        }
    }

    /// A node with a DNS name listens on all interfaces.
    fn listen(&self, offset: u16) -> SocketAddr {
        let ip = self.host.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        SocketAddr::new(ip, self.port + offset)
    }
}

/// One node's settings.
pub(super) struct NodePlan {
    pub(super) name: String,
    pub(super) datacenter: String,
    pub(super) rack: String,
    pub(super) endpoint: Endpoint,
    /// The value of `cluster.topology`; `None` for a node that gets it from the seeds.
    pub(super) topology: Option<String>,
}

impl NodePlan {
    /// The node's `meridian.toml`. Its paths are relative, so that the directory can be moved.
    pub(super) fn config(&self, cluster: &ClusterPlan) -> String {
        let text = |text: &str| Some(Value::from(text));
        let listen = |offset| text(&self.endpoint.listen(offset).to_string());
        let ip = self.endpoint.listen(0).ip();
        let is_open = !cluster.tls && !ip.is_loopback();
        let node = [
            ("name", text(&self.name)),
            ("datacenter", text(&self.datacenter)),
            ("rack", text(&self.rack)),
            ("data_dir", text(&cluster.data_dir)),
        ];
        let shared = [
            ("name", text(&cluster.name)),
            ("secret_file", text(SECRET)),
            ("topology", self.topology.as_deref().and_then(text)),
            ("seeds", Some(Value::from(cluster.seeds.clone()))),
        ];
        let internode = [
            ("listen", listen(0)),
            ("advertise", text(self.endpoint.host()).filter(|_| ip.is_unspecified())),
            ("allow_unauthenticated", is_open.then_some(Value::from(true))),
        ];
        let clients = [
            ("resp", listen(RESP)),
            ("rest", listen(REST)),
            ("grpc", listen(GRPC)),
            ("password_file", text(PASSWORD)),
        ];
        let tls = [
            ("cert_file", text(CERTIFICATE)),
            ("key_file", text(KEY)),
            ("ca_file", text(Authority::CERTIFICATE_FILE)),
        ];
        let mut sections = vec![
            section("node", &node),
            section("cluster", &shared),
            section("internode", &internode),
            section("listen", &clients),
        ];
        sections.extend(cluster.tls.then(|| section("tls", &tls)));
        sections.join("\n")
    }
}

fn section(name: &str, keys: &[(&str, Option<Value>)]) -> String {
    let lines =
        keys.iter().filter_map(|(key, value)| Some(format!("{key} = {}\n", value.as_ref()?)));
    format!("[{name}]\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_parsed_with_and_without_a_port() {
        for (text, host, grpc) in [
            ("db.example", "db.example", "db.example:9001"),
            ("10.0.0.1:6000", "10.0.0.1", "10.0.0.1:10000"),
            ("2001:db8::1", "2001:db8::1", "[2001:db8::1]:9001"),
            ("[2001:db8::1]", "2001:db8::1", "[2001:db8::1]:9001"),
            ("[2001:db8::1]:1", "2001:db8::1", "[2001:db8::1]:4001"),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!((endpoint.host(), endpoint.grpc().as_str()), (host, grpc));
        }
        for text in ["a:0", "a:65000", "a:b"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
