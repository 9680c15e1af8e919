//! Workloads of commands whose replies are checked; see [`crate::check::Contract`].
//!
//! This file runs them in the simulator. [`crate::live`] runs the same ones on real processes.

pub(crate) mod accounts;
mod bounded;
pub(crate) mod indexes;
mod items;
mod list;
mod mix;
mod objects;
mod padding;
pub(crate) mod request;
mod update;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{Either, select};
use meridian_types::{DcId, NodeId};
use xxhash_rust::xxh3::Xxh3;

use super::Clients;
use super::client::PATIENCE;
use crate::history::{Call, What};
use crate::scenario::{OpKind, Workload};
use crate::sim::{Draw, Micros, Owner};

pub(crate) use objects::{Caller, Objects, Table};
pub(crate) use request::{Connection, Session, Target};

impl Clients {
    /// Draws one call of a command workload, sends it to a node and records the result. Returns
    /// `None` if nothing was sent, for example because the node is down.
    pub(super) async fn command(
        &self,
        (client, node, dc): (Owner, NodeId, DcId),
        (kind, workload): (OpKind, &Workload),
        session: &mut Option<Session>,
        draw: &mut Draw,
    ) -> Option<()> {
        let (door, now) = (self.doors.of(node), self.agenda.now());
        let caller = Caller { node: door.as_ref().map(|_| node), dc, now, session, draw };
        let (mut call, mut target) = self.objects.lock().draw(kind, workload, caller)?;
        let (owner, running) = door?;
        let (sender, result) = oneshot::channel();
        let commands = call.commands.clone();
        self.record.note(client, "invoked", call.id.0);
        self.spawner.spawn(owner, async move {
            let result = target.run(&*running, &commands).await;
            // The client may have given up.
            drop(sender.send((result, target)));
        });
        let patience = self.agenda.sleep(call.began + workload.deadline + PATIENCE);
        if let Either::Left((Ok((result, target)), _)) = select(result, patience).await {
            call.result = result;
            *session = self.objects.lock().finish(&mut call, target).or(session.take());
        }
        self.finish(client, call);
        Some(())
    }

    /// Reads every object in every datacenter, after the cluster has converged. Returns whether
    /// there are any.
    pub(super) fn read_objects(&self, timeout: Micros) -> bool {
        let (running, objects) = (self.doors.all(), self.objects.lock().all());
        let times = (self.agenda.now(), timeout);
        for dc in self.cluster.topology.dcs() {
            let nodes = self.cluster.topology.nodes_in(dc.id);
            let nodes: Vec<_> = nodes.filter_map(|it| running.get_key_value(&it.id)).collect();
            for (object, (id, (owner, node))) in objects.iter().zip(nodes.iter().cycle()) {
                let read = self.objects.lock().final_read(*object, (**id, dc.id), times);
                let Some((mut call, mut target)) = read else { continue };
                let (clients, owner, node) = (self.clone(), *owner, Arc::clone(node));
                self.spawner.spawn(owner, async move {
                    call.result = target.read_each(&*node, &call.commands).await;
                    clients.objects.lock().finish(&mut call, target);
                    clients.finish(owner, call);
                });
            }
        }
        !objects.is_empty()
    }

    fn finish(&self, owner: Owner, mut call: Call) {
        let mut hasher = Xxh3::new();
        call.result.as_ref().map_err(|failure| failure.code).hash(&mut hasher);
        self.record.note(owner, "returned", hasher.finish());
        call.ended = self.agenda.now();
        self.record.tell(What::Called(call));
    }
}
