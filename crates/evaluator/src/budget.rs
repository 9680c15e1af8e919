//! Limits on the work of a program, which holds its vnode's lock while it runs.

use meridian_crdt::Delta;
use meridian_service::RequestError;

use crate::Stop;

/// The maximum size of a program's deltas. They must fit in one internode message.
pub const MAX_GROUP_BYTES: usize = 12 << 20;

/// The maximum number of rows that a program examines.
pub const MAX_ROWS_EXAMINED: usize = 1_000_000;

/// The maximum size of the values that a program reads.
pub const MAX_READ_BYTES: usize = 256 << 20;

/// The maximum size of the elements in the reply to one read.
pub const MAX_REPLY_BYTES: usize = 32 << 20;

/// What a program has used so far.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    rows: usize,
    read_bytes: usize,
}

impl Budget {
    /// Charges one lookup or scan. A single scan never exhausts the budget, so a key stays usable
    /// however many tombstones it has.
    pub(crate) fn charge(&mut self, rows: usize, bytes: usize) {
        self.rows += rows.min(MAX_ROWS_EXAMINED / 4);
        self.read_bytes += bytes;
    }

    pub(crate) fn check(&self) -> Result<(), Stop> {
        if self.rows > MAX_ROWS_EXAMINED {
            return Err(exceeded(&format!("examines more than {MAX_ROWS_EXAMINED} rows")));
        }
        if self.read_bytes > MAX_READ_BYTES {
            return Err(exceeded(&format!("reads more than {MAX_READ_BYTES} bytes")));
        }
        Ok(())
    }
}

/// An upper estimate of a delta's encoded size, with the name of its row.
pub(crate) fn size_of_delta(name: &[u8], delta: &Delta) -> usize {
    let value = delta.entry.value.as_ref().map_or(0, |value| value.len());
    64 + name.len() + value + 20 * delta.context.dots().actors().count()
}

pub(crate) fn check_group(bytes: usize) -> Result<(), Stop> {
    if bytes > MAX_GROUP_BYTES {
        return Err(exceeded(&format!("writes more than {MAX_GROUP_BYTES} bytes")));
    }
    Ok(())
}

fn exceeded(what: &str) -> Stop {
    let why = format!("the command or transaction {what}; nothing was written; split it up");
    Stop::Aborted(RequestError::InvalidArgument { what: "transaction", why })
}
