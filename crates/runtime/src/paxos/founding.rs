//! Bootstraps a Paxos group or a layout chain.

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    Founder, Founding, FoundingAction, FoundingError, FoundingRequest, RegisterReply,
};
use meridian_types::{Epoch, NodeId};

/// Runs a [`Founder`], and returns what the acceptors have agreed to.
pub(super) async fn found<F: Future<Output = (NodeId, Option<RegisterReply>)>>(
    (epoch, acceptors): (Epoch, Vec<NodeId>),
    ask: impl Fn(NodeId, FoundingRequest) -> F,
) -> Result<Option<Founding>, FoundingError> {
    let (mut out, mut asked) = (Vec::new(), FuturesUnordered::new());
    let mut founder = Founder::start(epoch, acceptors, &mut out);
    loop {
        for action in out.drain(..) {
            match action {
                FoundingAction::Ask { to, request } => asked.push(ask(to, request)),
                FoundingAction::Finish(result) => return result.map(|()| founder.begun().cloned()),
            }
        }
        match asked.next().await {
            Some((from, Some(RegisterReply::Founding(it)))) => {
                founder.step(from, Some(it), &mut out)
            }
            Some((from, _)) => founder.step(from, None, &mut out),
            None => return Ok(None),
        }
    }
}
