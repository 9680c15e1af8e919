//! `lists.proto` from and to the types of `meridian-service`.

use meridian_crdt::typed::list::Side;
use meridian_service::{ListCommand, ListOperation, ListOutcome, RequestError, Transaction};
use meridian_types::Millis;

use super::Defaults;
use super::request::{invalid, table, write_id};
use crate::v1;
use crate::v1::list_command::{self as wire, Operation};

fn number(side: Side) -> i32 {
    match side {
        Side::Left => v1::ListSide::Left.into(),
        Side::Right => v1::ListSide::Right.into(),
    }
}

fn side(number: i32) -> Result<Side, RequestError> {
    match v1::ListSide::try_from(number) {
        Ok(v1::ListSide::Left) => Ok(Side::Left),
        Ok(v1::ListSide::Right) => Ok(Side::Right),
        Err(unknown) => Err(invalid("side", format!("{unknown}; see enum ListSide"))),
    }
}

fn encode(operation: ListOperation) -> Option<Operation> {
    Some(match operation {
        ListOperation::Length => Operation::Length(wire::Length {}),
        ListOperation::Range { start, stop } => Operation::Range(wire::Range { start, stop }),
        ListOperation::Find { value, from, skip, count, within } => {
            Operation::Find(wire::Find { value, from: number(from), skip, count, within })
        }
        ListOperation::Push { side, values, only_existing } => {
            Operation::Push(wire::Push { side: number(side), values, only_existing })
        }
        ListOperation::Pop { side, count } => {
            Operation::Pop(wire::Pop { side: number(side), count })
        }
        ListOperation::PopExpected { side, value } => {
            Operation::PopExpected(wire::PopExpected { side: number(side), value })
        }
        ListOperation::Move { from, destination, to } => {
            Operation::Move(wire::Move { from: number(from), destination, to: number(to) })
        }
        ListOperation::Set { index, value } => Operation::Set(wire::Set { index, value }),
        ListOperation::Insert { side, pivot, value } => {
            Operation::Insert(wire::Insert { side: number(side), pivot, value })
        }
        ListOperation::Remove { value, from, count } => {
            Operation::Remove(wire::Remove { value, from: number(from), count })
        }
        ListOperation::Trim { start, stop } => Operation::Trim(wire::Range { start, stop }),
        ListOperation::Restore { elements } => {
            let placed = |(position, value)| wire::Placed { position, value };
            let elements = elements.into_iter().map(placed).collect();
            Operation::Restore(wire::Restore { elements })
        }
        _ => return None,
    })
}

fn decode(operation: Operation) -> Result<ListOperation, RequestError> {
    Ok(match operation {
        Operation::Length(wire::Length {}) => ListOperation::Length,
        Operation::Range(wire::Range { start, stop }) => ListOperation::Range { start, stop },
        Operation::Find(wire::Find { value, from, skip, count, within }) => {
            ListOperation::Find { value, from: side(from)?, skip, count, within }
        }
        Operation::Push(wire::Push { side: at, values, only_existing }) => {
            ListOperation::Push { side: side(at)?, values, only_existing }
        }
        Operation::Pop(pop) => ListOperation::Pop { side: side(pop.side)?, count: pop.count },
        Operation::PopExpected(pop) => {
            ListOperation::PopExpected { side: side(pop.side)?, value: pop.value }
        }
        Operation::Move(wire::Move { from, destination, to }) => {
            ListOperation::Move { from: side(from)?, destination, to: side(to)? }
        }
        Operation::Set(wire::Set { index, value }) => ListOperation::Set { index, value },
        Operation::Insert(wire::Insert { side: at, pivot, value }) => {
            ListOperation::Insert { side: side(at)?, pivot, value }
        }
        Operation::Remove(wire::Remove { value, from, count }) => {
            ListOperation::Remove { value, from: side(from)?, count }
        }
        Operation::Trim(wire::Range { start, stop }) => ListOperation::Trim { start, stop },
        Operation::Restore(restore) => {
            let elements = restore.elements.into_iter().map(|it| (it.position, it.value));
            ListOperation::Restore { elements: elements.collect() }
        }
    })
}

impl From<ListCommand> for v1::ListCommand {
    fn from(ListCommand { key, operation, expiry, .. }: ListCommand) -> Self {
        Self { key, expiry: Some(expiry.into()), operation: encode(operation) }
    }
}

impl v1::ListCommand {
    /// The command. A relative expiry counts from `now`.
    ///
    /// # Errors
    /// The operation is missing, or a field is invalid.
    pub fn into_command(self, now: Millis) -> Result<ListCommand, RequestError> {
        let operation =
            self.operation.ok_or_else(|| invalid("operation", "the field is required"))?;
        let mut command = ListCommand::new(self.key, decode(operation)?);
        command.expiry = super::request::expiry_at(self.expiry, now)?;
        Ok(command)
    }
}

impl v1::ListRequest {
    /// The transaction that runs the request.
    ///
    /// # Errors
    /// A field is missing or invalid.
    pub fn into_transaction(self, defaults: &Defaults) -> Result<Transaction, RequestError> {
        let command = self.command.ok_or_else(|| invalid("command", "the field is required"))?;
        let (table, level) = (table(&self.table)?, defaults.level(self.consistency)?);
        let mut transaction = command.into_command(defaults.now)?.into_transaction(table, level);
        transaction.write_id = write_id(self.write_id.as_deref())?;
        Ok(transaction)
    }
}

impl From<ListOutcome> for v1::ListResponse {
    fn from(ListOutcome { length, changed, values, indexes, .. }: ListOutcome) -> Self {
        Self { length, changed, values, indexes }
    }
}

impl From<v1::ListResponse> for ListOutcome {
    fn from(response: v1::ListResponse) -> Self {
        let mut outcome = Self::default();
        (outcome.length, outcome.changed) = (response.length, response.changed);
        (outcome.values, outcome.indexes) = (response.values, response.indexes);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_service::Expiry;

    use super::*;

    #[test]
    fn every_operation_round_trips() {
        let (value, other) = (|| Bytes::from("v"), || Bytes::from("o"));
        let (side, from) = (Side::Right, Side::Left);
        for operation in [
            ListOperation::Length,
            ListOperation::Range { start: -3, stop: 7 },
            ListOperation::Find { value: value(), from: side, skip: 1, count: 2, within: 3 },
            ListOperation::Push { side, values: vec![value(), other()], only_existing: true },
            ListOperation::Pop { side, count: 4 },
            ListOperation::PopExpected { side, value: value() },
            ListOperation::Move { from, destination: other(), to: side },
            ListOperation::Set { index: -1, value: value() },
            ListOperation::Insert { side, pivot: other(), value: value() },
            ListOperation::Remove { value: value(), from: side, count: 5 },
            ListOperation::Trim { start: 1, stop: -2 },
            ListOperation::Restore { elements: vec![(other(), value())] },
        ] {
            let mut command = ListCommand::new("k".into(), operation);
            command.expiry = Expiry::At(Millis(9));
            let sent = v1::ListCommand::from(command.clone());
            assert_eq!(sent.into_command(Millis(0)), Ok(command));
        }
    }
}
