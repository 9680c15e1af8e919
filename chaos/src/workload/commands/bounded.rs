//! The `bounded-counters` workload. Clients ask for more than they add, so counters sell out.

use meridian_wire::v1::{AddBoundedRequest, BoundedRefusal, GetBoundedRequest};

use super::mix::Choice;
use super::request::{Connection, Target};
use crate::history::{Command, DataType, Failure, Op, Reply};
use crate::sim::Draw;

pub(super) fn draw(choice: Choice, draw: &mut Draw) -> Vec<Command> {
    let amount = draw.between(1, 4).cast_signed();
    let op = match (choice.reads, draw.below(6)) {
        (true, _) => Op::Read,
        // Several datacenters may create the counter at once.
        _ if choice.nth < 3 => Op::Add(0, 4 * amount),
        (false, 0) => Op::Add(0, amount),
        (false, _) => Op::Add(0, -amount),
    };
    vec![Command { key: 0, data: DataType::Bounded, op }]
}

impl Target {
    pub(super) async fn run_bounded(
        &self,
        connection: &impl Connection,
        command: &Command,
    ) -> Result<Reply, Failure> {
        let Op::Add(_, amount) = command.op else {
            let mut get = GetBoundedRequest::default();
            ((get.table, get.consistency), get.key) = (self.table_and_level(), self.key(command));
            let counter = connection.send_data(self, get).await?;
            return Ok(Reply::Elements(Vec::from_iter(
                counter.exists.then_some((0, counter.value)),
            )));
        };
        let mut add = AddBoundedRequest::default();
        (add.table, add.consistency) = self.table_and_level();
        (add.key, add.amount) = (self.key(command), amount);
        let counter = connection.send_data(self, add).await?;
        Ok(match counter.refusal() {
            BoundedRefusal::SoldOut => Reply::SoldOut,
            BoundedRefusal::NoneLeftHere => Reply::NoneLeftHere,
            _ => Reply::Sum(counter.value),
        })
    }
}
