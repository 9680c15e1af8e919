//! Sends the commands of `list-commands` to a simulated node.

use meridian_crdt::typed::list::Side;
use meridian_runtime::Node;
use meridian_service::{ListCommand, ListOperation, ListOutcome, Service};

use super::Target;
use super::request::{number, text};
use crate::history::{Command, Failure, Op, Reply};
use crate::workload::failure;

pub(super) async fn run(node: &Node, target: &Target, command: &Command) -> Result<Reply, Failure> {
    let (from, to) = (Side::Left, Side::Right);
    let operation = match command.op {
        Op::Assign(_, value) => {
            ListOperation::Push { side: to, values: vec![text(value)], only_existing: false }
        }
        Op::Pop => ListOperation::Pop { side: from, count: 1 },
        Op::Move(key) => {
            ListOperation::Move { from, destination: target.object.key_name(key).into(), to }
        }
        _ => ListOperation::Range { start: 0, stop: -1 },
    };
    let transaction = ListCommand::new(target.key(command), operation)
        .into_transaction(target.table.name.clone(), target.consistency);
    let outcome = node.transact(target.context, transaction).await.and_then(ListOutcome::try_from);
    let values = outcome.map_err(|error| failure(&error))?.values;
    Ok(match command.op {
        Op::Assign(..) => Reply::Done,
        _ => Reply::Elements(values.iter().map(|value| (0, number(value))).collect()),
    })
}
