//! Whether a logged write may be sent for the first time.
//!
//! An attempt can remain on one batchlog node while its retry succeeds without that node. Sending it
//! would store the write twice, and so revive a value that has been overwritten since.

use meridian_crdt::Delta;

use crate::message::ReplicaReply;

/// What to do with a logged write.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Replay {
    /// Send it as it is.
    Send,
    /// Log and send this delta of another attempt instead.
    Adopt(Delta),
    /// Ask again later: the silent replicas may be a quorum that has another attempt.
    Wait,
}

impl Replay {
    /// Decides from the replies to `FindRival` of a datacenter with this number of `replicas`.
    #[must_use]
    pub fn decide(replicas: usize, replies: impl IntoIterator<Item = ReplicaReply>) -> Self {
        let (mut rival, mut denials) = (None, 0);
        for reply in replies {
            match reply {
                // A dot that one replica has must reach all.
                ReplicaReply::Held(held) if held == [true] => return Self::Send,
                ReplicaReply::Held(_) => denials += 1,
                ReplicaReply::Named(delta) => rival = Some(delta),
                _ => {}
            }
        }
        debug_assert!(denials <= replicas, "each replica answers once");
        match rival {
            Some(delta) => Self::Adopt(delta),
            None if 2 * denials >= replicas => Self::Send,
            None => Self::Wait,
        }
    }
}
