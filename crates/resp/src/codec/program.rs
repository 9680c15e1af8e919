//! The bytes that a connection's node and the replica that runs its transaction exchange.
//!
//! A program is a format version, a job tag, a 64-bit seed and a list of word lists. The output is
//! one word list. A word list is a count, then each word's length and bytes. Counts and lengths are
//! 32-bit, and all numbers are big-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_service::{KeyOutcome, Program, RequestError, Results, TransactionOutcome};
use meridian_wire::v1;
use prost::Message;

use super::error::{CommandError, Result};
use super::reply::Protocol;

const VERSION: u8 = 1;
/// The version, the tag and the seed.
const HEADER_BYTES: usize = 10;

/// What the word lists of a program mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Each is a Redis command. The output has one encoded reply for each.
    Commands(Protocol),
    /// The only one is `key [field]`. The output is the key's encoded contents.
    Dump,
    /// The only one is `key contents only_new`. The output is `1` if the key was written, or `0`.
    Restore,
    /// The calls that a transaction across slots makes to one slot. The seed is its start time.
    Calls,
}

impl Job {
    const TAGS: [(u8, Self); 5] = [
        (0, Self::Dump),
        (1, Self::Restore),
        (2, Self::Commands(Protocol::Resp2)),
        (3, Self::Commands(Protocol::Resp3)),
        (4, Self::Calls),
    ];
}

/// Builds a program.
#[derive(Debug)]
pub(crate) struct Writer(BytesMut);

impl Writer {
    pub(crate) fn new(job: Job, seed: u64) -> Self {
        let tag = Job::TAGS.iter().find(|(_, it)| *it == job).map_or(u8::MAX, |(tag, _)| *tag);
        let mut out = BytesMut::with_capacity(128);
        out.put_slice(&[VERSION, tag]);
        out.put_u64(seed);
        Self(out)
    }

    pub(crate) fn push(&mut self, words: &[impl AsRef<[u8]>]) {
        put_words(&mut self.0, words);
    }

    pub(crate) fn finish(self) -> Program {
        Program::Commands(self.0.freeze())
    }
}

/// A decoded program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decoded {
    pub(crate) job: Job,
    pub(crate) seed: u64,
    pub(crate) lists: Vec<Vec<Bytes>>,
}

pub(crate) fn decode(mut input: Bytes) -> Option<Decoded> {
    let (version, tag) = (input.try_get_u8().ok()?, input.try_get_u8().ok()?);
    let (_, job) = Job::TAGS.into_iter().find(|(it, _)| *it == tag && version == VERSION)?;
    let (seed, mut lists) = (input.try_get_u64().ok()?, Vec::new());
    while !input.is_empty() {
        lists.push(take_words(&mut input)?);
    }
    Some(Decoded { job, seed, lists })
}

/// The words of a program besides each command's name and key, and at least one per command.
pub(crate) fn count_elements(program: &[u8]) -> usize {
    let mut rest = program.get(HEADER_BYTES..).unwrap_or_default();
    let next_command = || {
        let words = rest.try_get_u32().ok()? as usize;
        for _ in 0..words {
            let length = rest.try_get_u32().ok()? as usize;
            rest = rest.get(length..)?;
        }
        Some(words.max(3) - 2)
    };
    std::iter::from_fn(next_command).sum()
}

pub(crate) fn malformed() -> RequestError {
    let why = "the commands are malformed, or come from a newer version".to_owned();
    RequestError::InvalidArgument { what: "transaction", why }
}

pub(crate) fn encode_output(words: &[Bytes]) -> Bytes {
    let bytes = words.iter().map(|word| word.len() + 4).sum::<usize>() + 4;
    let mut out = BytesMut::with_capacity(bytes);
    put_words(&mut out, words);
    out.freeze()
}

/// The output of a program; `None` if a watched key had changed.
pub(crate) fn output(outcome: TransactionOutcome) -> Result<Option<Vec<Bytes>>> {
    match outcome.results {
        None => Ok(None),
        Some(Results::Replies(mut bytes)) => {
            take_words(&mut bytes).map(Some).ok_or(CommandError::UnexpectedOutcome)
        }
        Some(_) => Err(CommandError::UnexpectedOutcome),
    }
}

pub(crate) fn encode_contents(contents: KeyOutcome) -> Bytes {
    v1::ReadKeyResponse::from(contents).encode_to_vec().into()
}

pub(crate) fn decode_contents(bytes: Bytes) -> Option<KeyOutcome> {
    v1::ReadKeyResponse::decode(bytes).ok()?.try_into().ok()
}

fn put_words(out: &mut BytesMut, words: &[impl AsRef<[u8]>]) {
    // Requests and replies are limited to far less than 4 GiB.
    let length = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    out.put_u32(length(words.len()));
    for word in words {
        out.put_u32(length(word.as_ref().len()));
        out.put_slice(word.as_ref());
    }
}

pub(crate) fn take_words(input: &mut Bytes) -> Option<Vec<Bytes>> {
    // Each word takes at least the four bytes of its length.
    let count =
        usize::try_from(input.try_get_u32().ok()?).ok().filter(|it| *it <= input.len() / 4)?;
    let mut words = Vec::with_capacity(count);
    for _ in 0..count {
        let length = usize::try_from(input.try_get_u32().ok()?).ok()?;
        words.push((length <= input.len()).then(|| input.split_to(length))?);
    }
    Some(words)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Nodes of different versions exchange these bytes.
    const GET: &[u8] = b"\x01\x03\0\0\0\0\0\0\0\x07\0\0\0\x02\0\0\0\x03GET\0\0\0\x01k";

    #[test]
    fn the_format_is_stable() {
        let job = Job::Commands(Protocol::Resp3);
        let mut writer = Writer::new(job, 7);
        writer.push(&["GET", "k"]);
        assert_eq!(writer.finish(), Program::Commands(Bytes::from_static(GET)));
        let lists = vec![vec!["GET".into(), "k".into()]];
        assert_eq!(decode(Bytes::from_static(GET)), Some(Decoded { job, seed: 7, lists }));
    }

    #[test]
    fn elements_are_counted_over_all_commands() {
        let mut program = BytesMut::from(GET);
        put_words(&mut program, &["SADD", "k", "a", "b", "c"]);
        assert_eq!(count_elements(&program), 4);
    }

    #[test]
    fn truncated_and_newer_programs_are_refused() {
        // Ten bytes are a valid program without commands.
        for end in (0..GET.len()).filter(|end| *end != 10) {
            assert_eq!(decode(Bytes::from_static(&GET[..end])), None, "{end}");
        }
        assert_eq!(decode([&[2], &GET[1..]].concat().into()), None);
    }
}
