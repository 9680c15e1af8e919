//! The watch over a change of owners.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_node::NodeEvent;
use meridian_node::layouts::{
    MovesReply, MovesRequest, Report, StewardAction, StewardEvent, Targets,
};
use meridian_topology::change::DcLayoutsError;
use meridian_topology::{DcLayouts, TransitionError};
use meridian_transport::Class;
use meridian_types::{Epoch, KeyspaceId, NodeId, WriteId};
use meridian_wire::replica::PeerBody;

use crate::control::ControlEvent;
use crate::node::Inner;

/// How long a node may take to say how far it is, in milliseconds.
const REPORT_TIMEOUT_MS: u64 = 5_000;

/// Does what the machine asks for, but for the question to this node.
pub(crate) fn perform(inner: &Arc<Inner>, action: StewardAction) {
    match action {
        StewardAction::Ask { node, keyspace } => inner.spawn(move |inner| async move {
            if let Some(report) = report_of(&inner, node, keyspace).await {
                inner.tell_steward(StewardEvent::Reported { node, keyspace, report });
            }
        }),
        StewardAction::Decide { keyspace, arrived } => inner.spawn(move |inner| async move {
            let (_, layouts) = inner.own_layouts();
            let left = layouts.keyspaces().get(&keyspace).map_or(0, |it| it.moving().count());
            if !inner.shares.may_decide(arrived.len() >= left, inner.host.now()) {
                return inner.tell_steward(StewardEvent::PutOff { keyspace });
            }
            let id = WriteId(inner.fresh_uuid());
            let moved = |layouts: &DcLayouts| moved(layouts, keyspace, &arrived);
            if let Err(error) = inner.decide_layouts(id, moved).await {
                tracing::debug!(
                    %keyspace, %error,
                    "cannot commit migrated vnodes to the layout; will retry"
                );
            }
        }),
    }
}

/// How far another node is.
pub(crate) async fn report_of(
    inner: &Arc<Inner>,
    node: NodeId,
    keyspace: KeyspaceId,
) -> Option<Report> {
    let body = PeerBody::Moves(MovesRequest::Report { keyspace });
    match inner.ask(node, Class::Control, None, body, REPORT_TIMEOUT_MS).await {
        Ok(PeerBody::MovesReply(MovesReply::Reported(report))) => Some(report),
        Ok(_) | Err(_) => None,
    }
}

/// What has moved cannot be decided on top of these layouts. Nothing was changed.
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
    // Somebody else may have decided it already, or set another target.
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

impl Inner {
    pub(crate) fn tell_steward(&self, event: StewardEvent) {
        self.control.tell(ControlEvent::Node(NodeEvent::Steward(event)));
    }
}
