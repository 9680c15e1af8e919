//! Gossip between nodes.

use meridian_gossip::{Change, Delta, Digest, Entry, Life, Message, Summary};
use meridian_types::{DcId, Incarnation, NodeId};

use super::WireFault;
use super::parts::required;
use crate::v1;
use crate::v1::gossip::Message as Said;
use crate::v1::gossip_entry::Change as ChangeSaid;

fn all<A, B: From<A>>(parts: impl IntoIterator<Item = A>) -> Vec<B> {
    parts.into_iter().map(Into::into).collect()
}

fn try_all<A, B: TryFrom<A, Error = WireFault>>(parts: Vec<A>) -> Result<Vec<B>, WireFault> {
    parts.into_iter().map(TryInto::try_into).collect()
}

impl From<&Message> for v1::Gossip {
    fn from(message: &Message) -> Self {
        let message = match message {
            Message::Syn(Digest { from, through, summaries }) => Said::Syn(v1::GossipDigest {
                from: from.0,
                through: through.0,
                summaries: all(summaries),
            }),
            Message::Ack { summaries, deltas, more } => Said::Ack(v1::GossipAnswer {
                summaries: all(summaries),
                facts: all(deltas),
                more: *more,
            }),
            Message::Ack2 { deltas } => Said::Ack2(v1::GossipFacts { facts: all(deltas) }),
        };
        Self { message: Some(message) }
    }
}

impl TryFrom<v1::Gossip> for Message {
    type Error = WireFault;

    fn try_from(gossip: v1::Gossip) -> Result<Self, WireFault> {
        Ok(match required(gossip.message, "message of gossip")? {
            Said::Syn(v1::GossipDigest { from, through, summaries }) => {
                let summaries = try_all(summaries)?;
                Self::Syn(Digest { from: NodeId(from), through: NodeId(through), summaries })
            }
            Said::Ack(v1::GossipAnswer { summaries, facts, more }) => {
                Self::Ack { summaries: try_all(summaries)?, deltas: try_all(facts)?, more }
            }
            Said::Ack2(v1::GossipFacts { facts }) => Self::Ack2 { deltas: try_all(facts)? },
        })
    }
}

impl From<&Summary> for v1::GossipSummary {
    fn from(summary: &Summary) -> Self {
        let Summary { node, incarnation, age_ms, life } = *summary;
        let known = Self { node: node.0, incarnation: incarnation.0, age_ms, ..Self::default() };
        match life {
            Life::Lived { dc, heartbeat, version } => {
                Self { dc: dc.0.into(), heartbeat, version, ..known }
            }
            Life::Removed => Self { removed: true, ..known },
        }
    }
}

impl TryFrom<v1::GossipSummary> for Summary {
    type Error = WireFault;

    fn try_from(summary: v1::GossipSummary) -> Result<Self, WireFault> {
        let v1::GossipSummary { node, incarnation, age_ms, removed, dc, heartbeat, version } =
            summary;
        let life = if removed {
            Life::Removed
        } else {
            let dc = u16::try_from(dc).map_err(|_large| WireFault::Invalid {
                field: "datacenter of a node",
                why: format!("id {dc} is out of range"),
            })?;
            Life::Lived { dc: DcId(dc), heartbeat, version }
        };
        Ok(Self { node: NodeId(node), incarnation: Incarnation(incarnation), age_ms, life })
    }
}

impl From<&Delta> for v1::GossipDelta {
    fn from(delta: &Delta) -> Self {
        let Delta { node, incarnation, after, entries } = delta;
        Self { node: node.0, incarnation: incarnation.0, after: *after, entries: all(entries) }
    }
}

impl TryFrom<v1::GossipDelta> for Delta {
    type Error = WireFault;

    fn try_from(facts: v1::GossipDelta) -> Result<Self, WireFault> {
        Ok(Self {
            node: NodeId(facts.node),
            incarnation: Incarnation(facts.incarnation),
            after: facts.after,
            entries: try_all(facts.entries)?,
        })
    }
}

impl From<&Entry> for v1::GossipEntry {
    fn from(entry: &Entry) -> Self {
        let (key, change) = match &entry.change {
            Change::Set { key, value } => (&**key, ChangeSaid::Value(value.clone())),
            Change::Deleted { key } => (&**key, ChangeSaid::Deleted(true)),
            Change::Swept { through } => ("", ChangeSaid::Swept(*through)),
        };
        Self { version: entry.version, key: key.to_owned(), change: Some(change) }
    }
}

impl TryFrom<v1::GossipEntry> for Entry {
    type Error = WireFault;

    fn try_from(fact: v1::GossipEntry) -> Result<Self, WireFault> {
        let key = || fact.key.as_str().into();
        let change = match required(fact.change, "change of a fact")? {
            ChangeSaid::Value(value) => Change::Set { key: key(), value },
            ChangeSaid::Deleted(_) => Change::Deleted { key: key() },
            ChangeSaid::Swept(through) => Change::Swept { through },
        };
        Ok(Self { version: fact.version, change })
    }
}
