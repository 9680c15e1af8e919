//! Embeds a node with its own merge functions, as the release's manual describes.

use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::{MergeFault, MergeFn, Strength};
use meridian_runtime::{Node, NodeOptions, OwnFunctions};
use meridian_service::{CallContext, Outcome, Request, Service};
use meridian_telemetry::Metrics;

struct Largest;

impl MergeFn for Largest {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        siblings.iter().max().cloned().ok_or(MergeFault::NotUnderstood("no siblings".into()))
    }
}

async fn run(given: NodeOptions, context: CallContext) -> anyhow::Result<Outcome> {
    // A program must name every field, so a new one would break it.
    let options = NodeOptions {
        merge_functions: OwnFunctions::default()
            .with("largest", Strength::Lattice, Largest)
            .with_versioned("versioned", "1", Strength::Lattice, Largest),
        cluster: given.cluster,
        secret: given.secret,
        node: given.node,
        topology: given.topology,
        newcomer: given.newcomer,
        new_dc: given.new_dc,
        default_replication: given.default_replication,
        initial_catalog: given.initial_catalog,
        data_dir: given.data_dir,
        listen: given.listen,
        peers: given.peers,
        default_consistency: given.default_consistency,
        request_timeout: given.request_timeout,
        max_timeout: given.max_timeout,
        hint_after: given.hint_after,
        hedge_after: given.hedge_after,
        anti_entropy_every: given.anti_entropy_every,
        gossip_every: given.gossip_every,
        keep_alive: given.keep_alive,
        down_after: given.down_after,
        limits: given.limits,
        store: given.store,
        hints: given.hints,
        session: given.session,
        forgetting: given.forgetting,
        verification: given.verification,
        placements: given.placements,
    };
    let node = Node::start(options, Arc::new(Metrics::new())).await?;
    let tables = node.call(context, Request::ListTables).await?;
    node.stop().await?;
    Ok(tables)
}
