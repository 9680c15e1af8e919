//! When a session was last served in a datacenter.

use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{DcId, Millis, NodeId};

/// A reading of one process's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// A random number for each run of a node.
    pub process: u64,
    /// The reading.
    pub time: Millis,
}

/// By this moment on `node`, a majority in `dc` had what the session has seen there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The datacenter.
    pub dc: DcId,
    /// The node whose clock was read.
    pub node: NodeId,
    /// The reading.
    pub moment: Moment,
    /// The datacenter in which a majority was last found to have it all.
    pub reached: DcId,
}

impl Position {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let Self { dc, node, moment: Moment { process, time }, reached } = *self;
        for field in [dc.0.into(), reached.0.into(), node.0.into(), process, time.0] {
            put_u64(out, field);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const WHAT: &str = "position of a session";
        let mut next_dc =
            || u16::try_from(reader.u32(WHAT)?).map_err(|_too_large| reader.invalid(WHAT));
        let (dc, reached) = (DcId(next_dc()?), DcId(next_dc()?));
        let node = NodeId(reader.u32(WHAT)?);
        let moment = Moment { process: reader.u64(WHAT)?, time: Millis(reader.u64(WHAT)?) };
        Ok(Self { dc, node, moment, reached })
    }
}
