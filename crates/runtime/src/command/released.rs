//! Converts a released transaction when it enters the node.

use meridian_command::{Program, Transaction};
use meridian_service::RequestError;
use meridian_wire::command::decode_commands;

/// Reads the commands as a peer would, so that they mean the same on every replica.
pub(crate) fn accept(released: meridian_service::Transaction) -> Result<Transaction, RequestError> {
    let mut transaction = Transaction::try_from(released)?;
    if let Program::Commands(commands) = transaction.program {
        let invalid = |why| RequestError::InvalidArgument { what: "operation", why };
        transaction.program = decode_commands(commands).map_err(|it| invalid(it.to_string()))?;
    }
    Ok(transaction)
}
