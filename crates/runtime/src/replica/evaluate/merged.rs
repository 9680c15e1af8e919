//! A program that runs several of a listener's programs in turn.
//!
//! Its output is a list. Each item is a varint length and that many bytes.

use bytes::Bytes;
use meridian_command::Program;
use meridian_evaluator::MAX_REPLY_BYTES;
use meridian_service::RequestError;
use meridian_types::varint::{Reader, put_bytes};

use super::Evaluator;

impl Evaluator {
    /// The commands of a program that can be part of a merged one.
    pub(crate) fn mergeable(&self, program: &Program) -> Option<Bytes> {
        let Program::Commands(commands) = program else { return None };
        self.interpreters.declares_all_keys(commands).then(|| commands.clone())
    }
}

/// The items of a list, up to the first incomplete one.
pub(crate) fn merged_items(list: &Bytes) -> impl Iterator<Item = Bytes> {
    let mut reader = Reader::new(list);
    std::iter::from_fn(move || reader.shared_bytes(list, "item of a merged program").ok()).fuse()
}

pub(super) fn run(
    programs: &[Bytes],
    mut run_one: impl FnMut(&Bytes) -> Result<Bytes, RequestError>,
) -> Result<Bytes, RequestError> {
    let mut outputs = Vec::new();
    for program in programs {
        let output = run_one(program)?;
        if outputs.len() + output.len() > MAX_REPLY_BYTES {
            return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
        }
        put_bytes(&mut outputs, &output);
    }
    Ok(outputs.into())
}
