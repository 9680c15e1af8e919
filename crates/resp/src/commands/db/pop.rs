//! A pop that also reads its key's deadline, which is lost with the last element.

use bytes::Bytes;
use meridian_service::{RequestError, TransactionOutcome};
use meridian_types::Millis;

use super::Db;
use crate::codec::error::{CommandError, ERROR_LINE, Result, wrong_type};
use crate::codec::frame::{FrameLimits, Parser};
use crate::codec::program::{self, Job, Writer};
use crate::codec::reply::Protocol;

/// The replica has already limited the size of its reply.
const UNLIMITED: FrameLimits = FrameLimits {
    args: usize::MAX,
    arg_bytes: usize::MAX,
    inline_bytes: 0,
    command_bytes: usize::MAX,
};

impl Db<'_> {
    /// Runs `PEXPIRETIME key` and `command key count` as one transaction. Returns the deadline and
    /// the words of the pop's reply.
    pub(crate) async fn pop_with_deadline(
        self,
        command: &str,
        key: &Bytes,
        count: usize,
    ) -> Result<(Option<Millis>, Vec<Bytes>)> {
        let mut writer = Writer::new(Job::Commands(Protocol::Resp2), 0);
        writer.push(&[&b"PEXPIRETIME"[..], &key[..]]);
        writer.push(&[command.as_bytes(), &key[..], count.to_string().as_bytes()]);
        let transaction = self.target().transaction(vec![key.clone()], writer.finish());
        let wrote = |outcome: &TransactionOutcome| {
            decode(outcome.clone()).is_ok_and(|(_, words)| !words.is_empty())
        };
        decode(self.caller()?.transact_with(transaction, true, wrote).await?)
    }
}

fn decode(outcome: TransactionOutcome) -> Result<(Option<Millis>, Vec<Bytes>)> {
    let replies = program::output(outcome)?.unwrap_or_default();
    let [deadline, popped] = &replies[..] else { return Err(CommandError::UnexpectedOutcome) };
    // A negative number means that there is no deadline.
    let deadline =
        String::from_utf8_lossy(deadline).trim_start_matches(':').trim_end().parse().ok();
    Ok((deadline.map(Millis), words_of(popped)?))
}

/// Decodes a reply that is an array of bulk strings, or an error.
pub(crate) fn words_of(popped: &Bytes) -> Result<Vec<Bytes>> {
    if popped.starts_with(b"-WRONGTYPE") {
        return Err(wrong_type());
    }
    if let Some(line) = popped.strip_prefix(b"-") {
        let why = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
        return Err(RequestError::InvalidArgument { what: ERROR_LINE, why }.into());
    }
    // An array of bulk strings has the form of a command.
    let (mut parser, mut spans) = (Parser::default(), Vec::new());
    parser.next(popped, &UNLIMITED).ok().flatten().ok_or(CommandError::UnexpectedOutcome)?;
    parser.cut(&mut spans);
    Ok(spans.into_iter().map(|span| popped.slice(span)).collect())
}
