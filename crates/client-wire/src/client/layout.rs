//! Who holds what, both ways.

use meridian_service::{
    ChangeLayout, LayoutEdit, LayoutFlow, LayoutProgress, LayoutStep, LayoutView, NewNode,
    NodeShare, Request, RequestError,
};
use meridian_types::Millis;

use super::request::{Defaults, IntoRequest};
use crate::v1;
use crate::v1::layout_edit::{Edit, Join, MoveRack, Replace, Replicas, Weigh};

impl From<v1::layout_edit::NewNode> for NewNode {
    fn from(new: v1::layout_edit::NewNode) -> Self {
        let v1::layout_edit::NewNode { number, rack, address } = new;
        Self { number, rack, address }
    }
}

impl From<NewNode> for v1::layout_edit::NewNode {
    fn from(NewNode { number, rack, address }: NewNode) -> Self {
        Self { number, rack, address }
    }
}

impl IntoRequest for v1::ChangeLayoutRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let step = match self.step() {
            v1::LayoutStep::Unspecified | v1::LayoutStep::Plan => LayoutStep::Plan,
            v1::LayoutStep::Commit => LayoutStep::Commit,
            v1::LayoutStep::Stop => LayoutStep::Stop,
        };
        let edit = |edit: v1::LayoutEdit| match edit.edit {
            Some(Edit::Leave(node)) => Ok(LayoutEdit::Leave(node)),
            Some(Edit::Join(Join { node, new })) => {
                Ok(LayoutEdit::Join { node, new: new.map(Into::into) })
            }
            Some(Edit::Replicas(Replicas { keyspace, replicas })) => {
                let why = format!("replication factor {replicas} is too large");
                let replicas = u8::try_from(replicas);
                let replicas = replicas
                    .map_err(|_range| RequestError::InvalidArgument { what: "replicas", why })?;
                Ok(LayoutEdit::Replicas { keyspace, replicas })
            }
            Some(Edit::Found(Join { node, new })) => {
                Ok(LayoutEdit::Found { node, new: new.unwrap_or_default().into() })
            }
            Some(Edit::Remove(_)) => Ok(LayoutEdit::Remove),
            Some(Edit::Replace(Replace { node, by, new })) => {
                Ok(LayoutEdit::Replace { node, by, new: new.map(Into::into) })
            }
            Some(Edit::Weigh(Weigh { node, thousandths })) => {
                Ok(LayoutEdit::Weigh { node, thousandths })
            }
            Some(Edit::MoveRack(MoveRack { node, rack })) => {
                Ok(LayoutEdit::MoveRack { node, rack })
            }
            Some(Edit::Rebalance(_)) => Ok(LayoutEdit::Rebalance),
            Some(Edit::Forget(node)) => Ok(LayoutEdit::Forget(node)),
            None => Err(RequestError::InvalidArgument {
                what: "edits",
                why: "an edit is empty or is not supported by this version".to_owned(),
            }),
        };
        let edits = self.edits.into_iter().map(edit).collect::<Result<_, _>>()?;
        let datacenter = Some(self.datacenter).filter(|name| !name.is_empty());
        Ok(Request::ChangeLayout(ChangeLayout { datacenter, edits, gone: self.gone, step }))
    }
}

impl From<ChangeLayout> for v1::ChangeLayoutRequest {
    fn from(ChangeLayout { datacenter, edits, gone, step }: ChangeLayout) -> Self {
        let step = match step {
            LayoutStep::Plan => v1::LayoutStep::Plan,
            LayoutStep::Commit => v1::LayoutStep::Commit,
            LayoutStep::Stop => v1::LayoutStep::Stop,
        };
        let edit = |edit| match edit {
            LayoutEdit::Leave(node) => Edit::Leave(node),
            LayoutEdit::Join { node, new } => Edit::Join(Join { node, new: new.map(Into::into) }),
            LayoutEdit::Replicas { keyspace, replicas } => {
                Edit::Replicas(Replicas { keyspace, replicas: replicas.into() })
            }
            LayoutEdit::Found { node, new } => Edit::Found(Join { node, new: Some(new.into()) }),
            LayoutEdit::Remove => Edit::Remove(true),
            LayoutEdit::Replace { node, by, new } => {
                Edit::Replace(Replace { node, by, new: new.map(Into::into) })
            }
            LayoutEdit::Weigh { node, thousandths } => Edit::Weigh(Weigh { node, thousandths }),
            LayoutEdit::MoveRack { node, rack } => Edit::MoveRack(MoveRack { node, rack }),
            LayoutEdit::Rebalance => Edit::Rebalance(true),
            LayoutEdit::Forget(node) => Edit::Forget(node),
        };
        let edits = edits.into_iter().map(|one| v1::LayoutEdit { edit: Some(edit(one)) });
        let datacenter = datacenter.unwrap_or_default();
        Self { datacenter, edits: edits.collect(), gone, step: step.into() }
    }
}

impl From<LayoutView> for v1::LayoutView {
    fn from(view: LayoutView) -> Self {
        let share = |(name, NodeShare { vnodes, leaves, keeps })| {
            (name, v1::NodeShare { vnodes, leaves, keeps })
        };
        let flow =
            |LayoutFlow { from, to, vnodes, bytes }| v1::LayoutFlow { from, to, vnodes, bytes };
        let progress = |of: LayoutProgress| v1::LayoutProgress {
            keyspace: of.keyspace,
            planned: of.planned,
            moved: of.moved,
            copying: of.copying,
            catching_up: of.catching_up,
            leaving: of.leaving,
            lost: of.lost,
            missing: of.missing,
            replicas: of.replicas.0,
            wanted: of.replicas.1,
            waits_for: of.waits_for,
            a_minute: of.a_minute,
        };
        Self {
            datacenter: view.datacenter,
            version: view.version,
            nodes: view.nodes.into_iter().map(share).collect(),
            flows: view.flows.into_iter().map(flow).collect(),
            takes_ms: view.takes.0,
            risks: view.risks,
            moving: view.moving.into_iter().map(progress).collect(),
        }
    }
}

impl From<v1::LayoutView> for LayoutView {
    fn from(view: v1::LayoutView) -> Self {
        let share = |(name, v1::NodeShare { vnodes, leaves, keeps })| {
            (name, NodeShare { vnodes, leaves, keeps })
        };
        let flow =
            |v1::LayoutFlow { from, to, vnodes, bytes }| LayoutFlow { from, to, vnodes, bytes };
        let progress = |of: v1::LayoutProgress| LayoutProgress {
            keyspace: of.keyspace,
            planned: of.planned,
            moved: of.moved,
            copying: of.copying,
            catching_up: of.catching_up,
            leaving: of.leaving,
            lost: of.lost,
            missing: of.missing,
            replicas: (of.replicas, of.wanted),
            waits_for: of.waits_for,
            a_minute: of.a_minute,
        };
        Self {
            datacenter: view.datacenter,
            version: view.version,
            nodes: view.nodes.into_iter().map(share).collect(),
            flows: view.flows.into_iter().map(flow).collect(),
            takes: Millis(view.takes_ms),
            risks: view.risks,
            moving: view.moving.into_iter().map(progress).collect(),
        }
    }
}
