//! What is asked for most, both ways.

use std::collections::BTreeMap;

use meridian_service::{Heat, Hot, HotKey, HotVnode, Rates, Request, RequestError};
use meridian_types::VnodeId;

use super::request::{Defaults, IntoRequest};
use crate::v1;

/// How many of each kind are shown where nobody says.
const SHOWN: u32 = 10;

impl IntoRequest for v1::HotRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let Self { limit, here } = self;
        let limit = if limit == 0 { SHOWN } else { limit };
        Ok(Request::Hot(Hot { limit, here }))
    }
}

impl From<Hot> for v1::HotRequest {
    fn from(Hot { limit, here }: Hot) -> Self {
        Self { limit, here }
    }
}

impl From<Rates> for v1::Rates {
    fn from(Rates { reads, writes, bytes, micros }: Rates) -> Self {
        Self { reads, writes, bytes, micros }
    }
}

impl From<v1::Rates> for Rates {
    fn from(v1::Rates { reads, writes, bytes, micros }: v1::Rates) -> Self {
        Self { reads, writes, bytes, micros }
    }
}

impl From<Heat> for v1::HotResponse {
    fn from(Heat { nodes, vnodes, keys, absent }: Heat) -> Self {
        let vnode = |HotVnode { keyspace, vnode, node, rates }| v1::HotVnode {
            keyspace,
            vnode: vnode.0,
            node,
            rates: Some(rates.into()),
        };
        let key =
            |HotKey { table, key, node, operations }| v1::HotKey { table, key, node, operations };
        Self {
            nodes: nodes.into_iter().map(|(node, rates)| (node, rates.into())).collect(),
            vnodes: vnodes.into_iter().map(vnode).collect(),
            keys: keys.into_iter().map(key).collect(),
            absent,
        }
    }
}

impl From<v1::HotResponse> for Heat {
    fn from(response: v1::HotResponse) -> Self {
        let v1::HotResponse { nodes, vnodes, keys, absent } = response;
        let nodes: BTreeMap<String, Rates> =
            nodes.into_iter().map(|(node, rates)| (node, rates.into())).collect();
        let vnode = |v1::HotVnode { keyspace, vnode, node, rates }| HotVnode {
            keyspace,
            vnode: VnodeId(vnode),
            node,
            rates: rates.unwrap_or_default().into(),
        };
        let key =
            |v1::HotKey { table, key, node, operations }| HotKey { table, key, node, operations };
        let vnodes = vnodes.into_iter().map(vnode).collect();
        Self { nodes, vnodes, keys: keys.into_iter().map(key).collect(), absent }
    }
}
