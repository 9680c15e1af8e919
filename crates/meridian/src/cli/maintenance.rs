//! `flush` and `compact`.

use clap::Args;
use indicatif::HumanBytes;
use meridian_client::operations::{CompactRequest, FlushRequest};
use meridian_types::TableName;

use super::nodes::NodeArgs;
use super::output::{Failure, Output};

#[derive(Debug, Args)]
pub(super) struct CompactArgs {
    /// Table name, as keyspace.table.
    table: TableName,
    #[command(flatten)]
    nodes: NodeArgs,
}

pub(super) async fn flush(nodes: &NodeArgs, output: Output) -> Result<(), Failure> {
    let flushed = nodes.run(&FlushRequest {}, output, |done| {
        format!("{}: flushed; {} in SSTables", done.node, HumanBytes(done.disk_bytes))
    });
    flushed.await
}

pub(super) async fn compact(args: &CompactArgs, output: Output) -> Result<(), Failure> {
    let request = CompactRequest { table: args.table.to_string() };
    let compacted = args.nodes.run(&request, output, |done| {
        let (before, after) = (HumanBytes(done.disk_bytes_before), HumanBytes(done.disk_bytes));
        format!("{}: compacted {} from {before} to {after}", done.node, args.table)
    });
    compacted.await
}
