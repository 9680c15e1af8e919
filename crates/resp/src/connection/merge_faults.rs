//! Tells Redis clients that a merge function failed on a read.
//!
//! Stock clients fail on RESP3 attributes, so by default only errors carry the report.
//! A connection asks for more with `MERIDIAN.FAULTS`.

use bytes::{BufMut, BytesMut};
use meridian_service::{MergeFailure, Request, RequestError};
use meridian_wire::client::encode_merge_failure;

use crate::codec::error::CommandError;
use crate::codec::reply::{Protocol, Reply};
use crate::commands::extensions::FaultMode;
use crate::commands::plan::Plan;

/// Where the reply to one command has room for a report.
#[derive(Clone, Copy)]
pub(crate) enum Carrier {
    /// A third element of `MERIDIAN.GET`.
    Element,
    /// An error in place of the reply.
    Error,
    Attribute,
    /// Only an error that the command returns anyway.
    None,
}

impl Carrier {
    pub(crate) fn of(mode: FaultMode, protocol: Protocol, plan: &Plan) -> Self {
        match mode {
            FaultMode::Default => Self::None,
            _ if matches!(plan.as_request(), Some(Request::Get(get)) if get.with_context) => {
                Self::Element
            }
            // An error would hide that the write was applied.
            FaultMode::Error if !plan.writes() => Self::Error,
            FaultMode::Attribute if protocol == Protocol::Resp3 => Self::Attribute,
            _ => Self::None,
        }
    }

    /// Adds the report to a reply.
    pub(crate) fn add(self, failure: MergeFailure, reply: Reply) -> Reply {
        let report = encode_merge_failure(&failure);
        match (self, reply) {
            (_, Reply::Error(text)) => Reply::Error(format!("{text}; merge fault: {report}")),
            (Self::Element, Reply::Array(mut items)) => {
                items.push(Reply::Text(report));
                Reply::Array(items)
            }
            (Self::Error, _) => {
                let MergeFailure { function, reason: why, .. } = failure;
                CommandError::from(RequestError::NotMerged { function, why }).into()
            }
            (Self::Attribute, reply) => {
                let mut bytes = BytesMut::new();
                bytes.put_slice(b"|1\r\n");
                for part in [Reply::word("merge-fault"), Reply::Text(report), reply] {
                    part.encode(Protocol::Resp3, &mut bytes);
                }
                Reply::Encoded(bytes.freeze())
            }
            (_, reply) => reply,
        }
    }
}
