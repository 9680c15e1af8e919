//! Completes a node's options from its data directory or its seeds.

use anyhow::{Context, Result};
use meridian_options::Options;
use meridian_runtime::{Bootstrap, DiscoveryClient, DiscoverySettings};
use meridian_tls::NodeTls;

/// Finds the node's peers and, unless they are configured, its ID and the topology.
pub(crate) async fn bootstrap(
    options: &mut Options,
    tls: Option<NodeTls>,
    is_development: bool,
) -> Result<Bootstrap> {
    let client = DiscoveryClient::new(options.cluster.secret.expose().as_bytes(), tls);
    let accepted = options.cluster.accepted_secret.as_ref().map(|it| it.expose().as_bytes());
    let mut settings = settings(options);
    // `meridian dev` has no command that adds a node, and its clusters must start at once.
    let may_have_grown = options.cluster.shape.topology().nodes().len() == 1 && !is_development;
    settings.sole_founder =
        options.links.listen.filter(|_| may_have_grown && options.node.newcomer.is_none());
    let found = Bootstrap::find(settings, client.accepting(accepted)).await?;
    options
        .enroll(found.id(), found.cluster(), found.topology())
        .context("the cluster's topology is invalid")?;
    Ok(found)
}

fn settings(options: &Options) -> DiscoverySettings {
    let (node, discovery) = (&options.node, options.discovery.clone());
    let topology = options.cluster.shape.topology();
    let enrollment = discovery.enrollment.as_ref();
    let new_dc = node.new_dc.as_ref().map(|dc| dc.name.as_str());
    let datacenter = new_dc.or_else(|| topology.dc_name(node.dc)).unwrap_or_default();
    let own = node.newcomer.as_ref().or_else(|| topology.node(node.id));
    let mut settings = DiscoverySettings::default();
    settings.cluster =
        enrollment.is_none_or(|it| it.has_cluster_name).then(|| options.cluster.name.clone());
    settings.topology = enrollment.is_none_or(|it| it.has_topology).then_some(discovery.topology);
    settings.id = enrollment.is_none().then_some(node.id);
    settings.name.clone_from(&node.name);
    settings.datacenter = datacenter.to_owned();
    settings.rack = own.map(|own| own.rack.clone()).unwrap_or_default();
    settings.data_dir.clone_from(&node.data_dir);
    settings.seeds = discovery.seeds;
    settings.seed_timeout = discovery.seed_timeout;
    settings.internode = discovery.internode;
    settings.is_explicit = discovery.is_explicit;
    (settings.resp, settings.rest, settings.grpc) =
        (discovery.resp, discovery.rest, discovery.grpc);
    settings
}
