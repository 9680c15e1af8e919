//! A program that runs several of a listener's programs in turn, since internode protocol 5.
//!
//! Its input and its output are lists. Each item is a big-endian 32-bit length and that many bytes.

use bytes::{Buf, BufMut, Bytes};
use meridian_evaluator::MAX_REPLY_BYTES;
use meridian_service::{Program, RequestError};

use super::{Evaluator, data_program};

pub(super) const NAME: &str = "Merged";

impl Evaluator {
    /// The commands of a program that can be part of a merged one.
    pub(crate) fn mergeable(&self, program: &Program) -> Option<Bytes> {
        let Program::Commands(commands) = program else { return None };
        self.interpreters.can_merge(commands).then(|| commands.clone())
    }
}

pub(crate) fn merged_program(programs: &[Bytes]) -> Program {
    let mut list = Vec::new();
    programs.iter().for_each(|program| push(&mut list, program));
    data_program(NAME, &list)
}

/// The items of a list, up to the first incomplete one.
pub(crate) fn merged_items(mut list: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = usize::try_from(list.try_get_u32().ok()?).ok()?;
        (length <= list.len()).then(|| list.split_to(length))
    })
}

pub(super) fn run(
    programs: Bytes,
    mut run_one: impl FnMut(&Bytes) -> Result<Bytes, RequestError>,
) -> Result<Bytes, RequestError> {
    let mut outputs = Vec::new();
    for program in merged_items(programs) {
        let output = run_one(&program)?;
        if outputs.len() + output.len() > MAX_REPLY_BYTES {
            return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
        }
        push(&mut outputs, &output);
    }
    Ok(outputs.into())
}

fn push(list: &mut Vec<u8>, item: &[u8]) {
    // Requests and replies are limited to far less than 4 GiB.
    list.put_u32(u32::try_from(item.len()).unwrap_or(u32::MAX));
    list.put_slice(item);
}
