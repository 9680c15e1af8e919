//! Connects the web console of a development node to the supervisor and to the other nodes.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper::{Method, Request, Response, header};
use hyper_util::rt::TokioIo;
use meridian_server::{DevAction, DevCluster, DevLink, DevNode, DevReply, DevStatus};
use meridian_service::RequestError;
use meridian_types::ConsistencyLevel;

use super::control::{Command, Contact, NodeStatus, Reply};
use super::folder::read_contact;
use super::report::console_url;
use super::tls::ClientFiles;
use crate::cli::credentials::Credentials;

/// The largest relayed response: a full page of values in base64.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

struct Supervisor {
    contact: Contact,
    /// TLS settings only. A relayed request carries its client's login.
    credentials: Credentials,
}

/// Reads the address of the supervisor that runs in a directory.
pub(crate) fn connect_console(folder: &Path) -> Result<Arc<dyn DevCluster>> {
    let contact = read_contact(folder)?;
    let credentials = Credentials::new(contact.tls.as_ref().map(ClientFiles::options), None, None);
    Ok(Arc::new(Supervisor { contact, credentials: credentials.map_err(|why| anyhow!("{why}"))? }))
}

/// Leaves out the control token.
impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").finish_non_exhaustive()
    }
}

fn failed(why: String, write: bool) -> RequestError {
    RequestError::Failed { level: ConsistencyLevel::One, acks: Vec::new(), why, write }
}

impl Supervisor {
    async fn send(&self, command: Command) -> Result<Reply, RequestError> {
        let changes = command != Command::Status;
        match self.contact.send(command).await {
            Ok(Reply::Refused(why)) => Err(RequestError::InvalidArgument { what: "action", why }),
            Ok(reply) => Ok(reply),
            Err(why) => Err(failed(why.to_string(), changes)),
        }
    }

    async fn exchange(
        &self,
        address: &str,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        request.headers_mut().insert(header::HOST, address.parse()?);
        let stream = self.credentials.connect(address).await?;
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender and the response are dropped.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
        match Limited::new(body, MAX_RESPONSE_BYTES).collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(why) => Err(anyhow!("{why}")),
        }
    }
}

impl DevCluster for Supervisor {
    fn status(&self) -> DevReply<'_, DevStatus> {
        Box::pin(async {
            let Reply::Status(status) = self.send(Command::Status).await? else {
                return Err(failed("the supervisor sent an unexpected reply".to_owned(), false));
            };
            let node = |node: &NodeStatus| DevNode {
                name: node.name.clone(),
                datacenter: node.datacenter.clone(),
                state: if node.pid.is_some() { node.state.clone() } else { "stopped".to_owned() },
                console: console_url(&status, node),
            };
            let nodes = status.nodes.iter().map(node).collect();
            let cut = status.links.into_iter().filter(|way| way.conditions.cut);
            let partitions = cut.map(|way| DevLink { from: way.from, to: way.to }).collect();
            Ok(DevStatus { nodes, partitions, faults: status.faults })
        })
    }

    fn apply(&self, action: DevAction) -> DevReply<'_, ()> {
        let command = match action {
            DevAction::Partition { from, to } => {
                Command::Cut { from, to, one_way: false, wait: true, flap: None }
            }
            DevAction::Heal { from, to } => Command::Heal { between: Some((from, to)), wait: true },
            DevAction::HealAll {} => Command::Heal { between: None, wait: true },
            DevAction::Kill { node } => Command::Kill { node },
            DevAction::Start { node } => Command::Start { node },
        };
        Box::pin(async { self.send(command).await.map(drop) })
    }

    fn relay(&self, node: String, request: Request<Bytes>) -> DevReply<'_, Response<Bytes>> {
        Box::pin(async move {
            let Some(target) = self.contact.nodes.iter().find(|it| it.name == node) else {
                let why = format!("the development cluster has no node `{node}`");
                return Err(RequestError::InvalidArgument { what: "node", why });
            };
            let (address, writes) = (target.rest.to_string(), request.method() != Method::GET);
            let response = self.exchange(&address, request).await;
            response.map_err(|why| failed(format!("cannot reach {node}: {why}"), writes))
        })
    }
}
