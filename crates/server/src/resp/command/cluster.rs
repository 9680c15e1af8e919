//! What Redis Cluster clients ask, to go straight to the node that leads a key.

use meridian_service::Request;
use meridian_types::crc16;

use super::{Desk, Understood, unknown_part};
use crate::resp::action::{Action, Shape, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::shards::Shown;

/// At the door for those who connect as to a single server.
fn no_cluster() -> CommandError {
    CommandError::Refused(
        "This instance has cluster support disabled: every node takes every key, so connect to any of \
         them as to a single server"
            .to_owned(),
    )
}

pub(super) fn cluster(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.is(1, "KEYSLOT") && args.len() == 3 {
        return Ok(Action::Reply(Reply::Integer(crc16::slot(args.get(2)).into())));
    }
    if args.len() > 2
        && ["MYID", "INFO", "SLOTS", "SHARDS", "NODES"].iter().any(|it| args.is(1, it))
    {
        return Err(CommandError::Arity(format!("cluster|{}", args.text(1).to_lowercase())));
    }
    if args.is(1, "MYID") {
        return Ok(Action::Run(Work::Ask(Request::Cluster, Shape::NodeId)));
    }
    let in_cluster = desk.session.in_cluster;
    let shown = match () {
        () if args.is(1, "INFO") && !in_cluster => {
            return Ok(Action::Run(Work::Ask(Request::Cluster, Shape::Nodes)));
        }
        () if !in_cluster => return Err(no_cluster()),
        () if args.is(1, "INFO") => Shown::Info,
        () if args.is(1, "SLOTS") => Shown::Slots,
        () if args.is(1, "SHARDS") => Shown::Shards,
        () if args.is(1, "NODES") => Shown::Nodes,
        () => return Err(unknown_part("CLUSTER", args)),
    };
    Ok(Action::Run(Work::Shards(desk.session.table.clone(), shown)))
}

/// `READONLY`, `READWRITE` and `ASKING`: every node answers everything, asked in whatever way.
pub(super) fn agreed(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    if desk.session.in_cluster { Ok(Action::Reply(Reply::OK)) } else { Err(no_cluster()) }
}
