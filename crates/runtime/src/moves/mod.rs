//! Vnodes that change their owners: does what the control plane's machines ask for
//! (`meridian_node::layouts`, `docs/internals/topology-changes.md`).
//!
//! | file | |
//! |---|---|
//! | `change` | setting off, and stopping |
//! | `found` | what this replica has, for the machine that begins with it |
//! | `part` | this node's part: promises, pulls, the end of what has left |
//! | `watch` | the watch over the whole: reports, and what the register decides |

mod change;
mod found;
mod part;
mod watch;

use std::sync::Arc;

use meridian_node::NodeEvent;
use meridian_node::layouts::{MovesEvent, MovesReply, MovesRequest, Own, Report};
use meridian_store::TableStats;
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId};
use meridian_wire::replica::PeerBody;

pub use change::{ChangeError, OwnersChange};
pub(crate) use part::perform;
pub(crate) use watch::{perform as watch, report_of};

use crate::control::ControlEvent;
use crate::node::Inner;
use crate::peer::Asker;

impl Inner {
    /// Tells the machine what has happened, together.
    pub(crate) fn tell_moves(&self, events: impl IntoIterator<Item = MovesEvent>) {
        let events: Vec<_> = events.into_iter().collect();
        if !events.is_empty() {
            self.control.tell(ControlEvent::Node(NodeEvent::Moves(events)));
        }
    }

    /// Another node of the datacenter asks, or tells something.
    pub(crate) fn moves_asked(self: &Arc<Self>, asker: Asker, request: MovesRequest) {
        match request {
            MovesRequest::Seal { keyspace, vnodes } => {
                self.tell_moves([MovesEvent::SealAsked { by: asker.node, keyspace, vnodes }]);
            }
            MovesRequest::Sealed { keyspace, vnodes } => {
                let sealed = |(vnode, since)| MovesEvent::Sealed {
                    node: asker.node,
                    place: (keyspace, vnode),
                    since,
                };
                self.tell_moves(vnodes.into_iter().map(sealed));
            }
            MovesRequest::Report { keyspace } => {
                self.control.tell(ControlEvent::ReportAsked { asker, keyspace });
            }
            MovesRequest::Begin { keyspace, replicas } => self.spawn(move |inner| async move {
                let begun = inner.begin_keyspace(keyspace, replicas).await;
                let begun = begun.inspect_err(|error| {
                    tracing::warn!(%keyspace, %error, "cannot create the layout of a new keyspace");
                });
                inner.send_back(asker, PeerBody::MovesReply(MovesReply::Taken(begun.is_ok())));
            }),
            MovesRequest::Knows { .. } | MovesRequest::Compare { .. } => {
                self.spawn(move |inner| async move {
                    let is_so = inner.answer_about_replicas(request).await;
                    inner.send_back(asker, PeerBody::MovesReply(MovesReply::Taken(is_so)));
                });
            }
            MovesRequest::Take { keyspace, vnodes } => {
                self.spawn(move |inner| async move {
                    let taken = part::pull_all(&inner, asker.node, keyspace, vnodes, |_| ()).await;
                    let reply = MovesReply::Taken(taken);
                    inner.send_back(asker, PeerBody::MovesReply(reply));
                });
            }
        }
    }

    /// What others must know of this node before they can do without it, or give it more.
    pub(crate) fn own_part(&self, keyspace: KeyspaceId) -> Own {
        let catalog = self.store.catalog();
        let is_of = |table: &&TableStats| {
            catalog.table(&table.name).is_some_and(|table| table.keyspace == keyspace)
        };
        let (bytes, free) = {
            let strain = self.strain.lock();
            let of = strain.tables.iter().filter(is_of);
            let bytes = of.map(|it| it.disk_bytes + it.memtable_bytes).sum();
            (bytes, strain.disk.map(|room| room.free))
        };
        let keeps = self.hints.log().counters().intents + self.batches.open();
        Own { keeps, bytes, free, a_minute: None }
    }

    pub(crate) fn answer_report(&self, asker: Asker, report: Report) {
        self.send_back(asker, PeerBody::MovesReply(MovesReply::Reported(report)));
    }

    /// Tells a node something that it does not answer. What is lost is said again.
    fn tell_of_moves(&self, to: NodeId, request: MovesRequest) {
        let call = self.exchanges.next_call();
        let message = crate::peer::encode(call, None, PeerBody::Moves(request));
        if let Err(why) = self.send(to, Class::Control, message) {
            tracing::debug!(
                peer = self.name_of(to),
                ?why,
                "cannot send a vnode migration message; will retry"
            );
        }
    }

    /// Takes note of newer layouts of this node's datacenter. Waits for the disk.
    pub(crate) fn begin_moves(&self) {
        let known = self.layouts.load();
        let Some(known) = known.of(self.dc) else { return };
        let view = self.catalog.load();
        // What the catalog does not know yet comes with it.
        let keyspaces = known.layouts.keyspaces().iter();
        let keyspaces = keyspaces.filter(|(id, _)| view.keyspace(**id).is_some());
        for (keyspace, layout) in keyspaces.map(|(id, layout)| (*id, Arc::clone(layout))) {
            if let Err(error) = self.tell_found(keyspace, &layout) {
                self.note_storage_error(&error);
                continue;
            }
            self.tell_moves([MovesEvent::Learned { keyspace, layout }]);
            if let Err(error) = self.judge_taken_over(keyspace) {
                self.note_storage_error(&error);
            }
        }
    }

    /// Whether a keyspace's vnodes have changed their owners since it began, in this datacenter.
    pub(crate) fn has_changed(&self, keyspace: KeyspaceId) -> bool {
        let view = self.catalog.load();
        view.keyspace(keyspace).is_some_and(|keyspace| keyspace.changed.is_some())
    }
}
