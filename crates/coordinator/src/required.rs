//! From a consistency level to the numbers that it waits for.

use meridian_service::RequestError;
use meridian_topology::Replicas;
use meridian_types::{ConsistencyLevel, DcId, Mutation, broken};

use crate::joint::{Joint, Total};
use crate::tally::{DcCount, Tally};

/// What a level is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Rows are read.
    Read,
    /// A row is written.
    Write,
}

/// More than half.
fn majority(replicas: usize) -> usize {
    if broken(Mutation::QuorumOfOne) {
        return 1;
    }
    replicas / 2 + 1
}

/// Replicas are counted in 16 bits: a placement has at most 64 datacenters of 16 replicas.
pub(crate) fn count(replicas: usize) -> u16 {
    u16::try_from(replicas).unwrap_or(u16::MAX)
}

/// What a level waits for, as a tally in which nothing is counted yet.
///
/// # Errors
/// A level that does not fit the access, is not there yet, or asks for a datacenter that has no
/// replicas. Nothing was sent; another level may be tried.
pub(crate) fn tally_for(
    level: ConsistencyLevel,
    access: Access,
    local_dc: DcId,
    replicas: Replicas<'_>,
) -> Result<Tally, RequestError> {
    use ConsistencyLevel as L;
    let refuse = |why| Err(RequestError::Level { level, why });
    let all = replicas.len();
    let (total, in_each): (usize, fn(usize) -> usize) = match level {
        L::Any if access == Access::Read => {
            return refuse("is for writes only; read at ONE or above");
        }
        L::Any | L::One => (1, |_| 0),
        L::Two => (2, |_| 0),
        L::Three => (3, |_| 0),
        L::Quorum => (majority(all), |_| 0),
        L::All => (all, |_| 0),
        L::LocalOne => (0, |_| 1),
        L::LocalQuorum if broken(Mutation::LocalCountsRemote) => {
            (majority(replicas.in_dc(local_dc).len()), |_| 0)
        }
        L::LocalQuorum | L::EachQuorum => (0, majority),
        L::Serial | L::LocalSerial => {
            return refuse("is for single keys; use QUORUM, LOCAL_QUORUM or EACH_QUORUM");
        }
    };
    let local_only = matches!(level, L::LocalOne | L::LocalQuorum);
    if local_only && replicas.in_dc(local_dc).is_empty() {
        return refuse(
            "needs replicas in the coordinator's datacenter, but this keyspace has none there; \
             use a non-local level or connect to another datacenter",
        );
    }
    // A datacenter that is new to the keyspace holds nothing before its first replica is there.
    let asks = |dc, nodes: usize| nodes > 0 && (dc == local_dc || !local_only);
    let required_of = |dc, nodes| if asks(dc, nodes) { count(in_each(nodes)) } else { 0 };
    let dcs = replicas.per_dc().map(|(dc, nodes)| {
        let (required, replicas) = (required_of(dc, nodes.len()), count(nodes.len()));
        DcCount { dc, required, replicas, acked: 0, failed: 0 }
    });
    let mut dcs = dcs.collect();
    let joint = match replicas.targets() {
        [] => None,
        _ => Some(Box::new(Joint::split(replicas, Total::of(level, total), required_of, &mut dcs))),
    };
    Ok(Tally::new(count(total), level == L::Any, dcs, joint))
}
