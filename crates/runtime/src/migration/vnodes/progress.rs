//! Tracks the progress of a datacenter's migrations.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_node::layouts::{
    MovesReply, MovesRequest, Report, StewardAction, StewardEvent, Targets,
};
use meridian_topology::change::DcLayoutsError;
use meridian_topology::{DcLayouts, TransitionError};
use meridian_transport::Class;
use meridian_types::{Epoch, KeyspaceId, NodeId, WriteId};
use meridian_wire::replica::PeerBody;
use tokio::sync::oneshot;

use super::VnodeMigration;
use crate::env::{ControlEvent, Spawner};

/// How long a node may take to report its progress, in milliseconds.
const REPORT_TIMEOUT_MS: u64 = 5_000;

impl VnodeMigration {
    /// Performs an action of the migration coordinator, except the query to this node.
    pub(crate) fn coordinate(self: &Arc<Self>, action: StewardAction) {
        match action {
            StewardAction::Ask { node, keyspace } => self.spawn(move |this| async move {
                if let Some(report) = this.report_of(node, keyspace).await {
                    this.env.control().tell_steward(StewardEvent::Reported {
                        node,
                        keyspace,
                        report,
                    });
                }
            }),
            StewardAction::Decide { keyspace, arrived } => self.spawn(move |this| async move {
                let (_, layouts) = this.cluster.own_layouts();
                let left = layouts.keyspaces().get(&keyspace).map_or(0, |it| it.moving().count());
                if !this.load.shares.may_decide(arrived.len() >= left, this.env.now()) {
                    return this.env.control().tell_steward(StewardEvent::PutOff { keyspace });
                }
                let id = WriteId(this.env.fresh_uuid());
                let moved = |layouts: &DcLayouts| moved(layouts, keyspace, &arrived);
                if let Err(error) = this.layout_chain.decide_layouts(id, moved).await {
                    tracing::debug!(
                        %keyspace, %error,
                        "cannot commit migrated vnodes to the layout; will retry"
                    );
                }
            }),
        }
    }

    /// Asks another node for its progress.
    pub(crate) async fn report_of(&self, node: NodeId, keyspace: KeyspaceId) -> Option<Report> {
        let body = PeerBody::Moves(MovesRequest::Report { keyspace });
        match self.rpc.ask(node, Class::Control, None, body, REPORT_TIMEOUT_MS).await {
            Ok(PeerBody::MovesReply(MovesReply::Reported(report))) => Some(report),
            Ok(_) | Err(_) => None,
        }
    }

    pub(crate) async fn own_report(&self, keyspace: KeyspaceId) -> Option<Report> {
        let (sender, receiver) = oneshot::channel();
        self.env.control().tell(ControlEvent::ReportWanted { keyspace, reply: sender });
        receiver.await.ok()
    }
}

/// The finished migrations do not apply to these layouts. Nothing was changed.
#[derive(Debug, thiserror::Error)]
enum NotMoved {
    #[error("the keyspace has no migration in progress")]
    NothingMoves,
    #[error(transparent)]
    Transition(#[from] TransitionError),
    #[error(transparent)]
    Layouts(#[from] DcLayoutsError),
}

fn moved(
    layouts: &DcLayouts,
    keyspace: KeyspaceId,
    arrived: &Targets,
) -> Result<DcLayouts, NotMoved> {
    let now = layouts.keyspaces().get(&keyspace).ok_or(NotMoved::NothingMoves)?;
    let arrived: BTreeSet<_> = arrived.iter().copied().collect();
    // Another node may have decided them already, or changed the target.
    let still_moves = |&(vnode, since): &(_, _)| {
        now.ownership(vnode).target.is_some_and(|target| target.since == since)
    };
    if !arrived.iter().any(still_moves) {
        return Err(NotMoved::NothingMoves);
    }
    let next = Epoch(now.epoch().0 + 1);
    let next = now.moved(next, |vnode, target| arrived.contains(&(vnode, target.since)))?;
    let mut after = layouts.clone();
    after.set_layout(keyspace, Arc::new(next))?;
    Ok(after)
}
