//! A script call and its output, as word lists of a program.
//!
//! A call is an empty word, which no command starts with; three flag bytes; the first key that the
//! script used, if it declares none; the script; the number of keys; the keys; and the arguments.
//!
//! The output is a nested word list: the encoded reply, and then the command, channel and text of
//! each message. A script that ran without a slot can instead yield an empty word and a key.

use meridian_service::Publication;

use crate::codec::program;
use crate::commands::prelude::*;

/// Whether a script may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    Allowed = 0,
    /// `EVAL_RO`, or the flag `no-writes`.
    ReadOnlyScript = 1,
    /// The user may only read the table.
    Forbidden = 2,
}

/// One call of a script, with the caller's permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptCall {
    pub(crate) text: Bytes,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
    pub(crate) writes: Writes,
    pub(crate) may_publish: bool,
    /// Whether the partitioner has hash slots. Otherwise each key is its own slot.
    pub(crate) has_slots: bool,
    /// The key that decides the slot of a script without declared keys, or empty.
    pub(crate) first_used: Bytes,
}

impl ScriptCall {
    /// The keys that are known before the script runs. Libraries pass empty keys as placeholders.
    pub(crate) fn slot_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain([&self.first_used]).filter(|key| !key.is_empty())
    }

    pub(crate) fn encode(&self) -> Vec<Bytes> {
        let flags = vec![self.writes as u8, self.may_publish.into(), self.has_slots.into()];
        let count = self.keys.len().to_string().into();
        let head = [Bytes::new(), flags.into(), self.first_used.clone(), self.text.clone(), count];
        [&head[..], &self.keys[..], &self.arguments[..]].concat()
    }

    /// Returns `None` if the words are not a script call.
    pub(crate) fn decode(words: &[Bytes]) -> Option<Self> {
        let [name, flags, first_used, text, count, rest @ ..] = words else { return None };
        let ([], &[writes, may_publish, has_slots]) = (&name[..], &flags[..]) else { return None };
        let count = std::str::from_utf8(count).ok()?.parse().ok()?;
        let (keys, arguments) = rest.split_at_checked(count)?;
        let all = [Writes::Allowed, Writes::ReadOnlyScript, Writes::Forbidden];
        Some(Self {
            text: text.clone(),
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            writes: all.into_iter().find(|it| *it as u8 == writes)?,
            may_publish: may_publish == 1,
            has_slots: has_slots == 1,
            first_used: first_used.clone(),
        })
    }
}

/// What a script leaves for the client's node to send.
#[derive(Debug, PartialEq)]
pub(crate) struct ScriptOutput {
    pub(crate) reply: Reply,
    pub(crate) publications: Vec<Publication>,
}

impl ScriptOutput {
    pub(crate) fn encode(reply: Bytes, publications: Vec<Publication>) -> Bytes {
        let messages = publications.into_iter().flat_map(|publication| {
            [
                if publication.sharded { "SPUBLISH" } else { "PUBLISH" }.into(),
                publication.channel,
                publication.message,
            ]
        });
        program::encode_output(&std::iter::once(reply).chain(messages).collect::<Vec<_>>())
    }

    pub(crate) fn encode_first_key(key: Bytes) -> Bytes {
        program::encode_output(&[Bytes::new(), key])
    }

    /// The inner error is the key at which a script without a slot has stopped.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Result<Self, Bytes>> {
        let words = program::take_words(&mut bytes).unwrap_or_default();
        let (reply, messages) = match &words[..] {
            [] => return Err(CommandError::UnexpectedOutcome),
            [reply, key] if reply.is_empty() => return Ok(Err(key.clone())),
            [reply, messages @ ..] => (Reply::Encoded(reply.clone()), messages.as_chunks::<3>().0),
        };
        let publications = messages.iter().cloned().map(|[command, channel, message]| {
            Publication { channel, message, sharded: command == "SPUBLISH" }
        });
        Ok(Ok(Self { reply, publications: publications.collect() }))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Nodes of different versions exchange these words.
    #[test]
    fn the_format_is_stable() {
        let words = ["", "\x02\x01\0", "", "return 1", "1", "k", "a"].map(Bytes::from);
        let call = ScriptCall::decode(&words).unwrap();
        assert_eq!(
            (call.writes, call.may_publish, call.has_slots),
            (Writes::Forbidden, true, false)
        );
        assert_eq!((&call.keys[..], &call.arguments[..]), (&words[5..6], &words[6..]));
        assert_eq!(call.encode(), words);
        assert_eq!(ScriptCall::decode(&words[..5]), None);

        let publication = Publication { channel: "c".into(), message: "m".into(), sharded: true };
        let output = b"\0\0\0\x04\0\0\0\x04:1\r\n\0\0\0\x08SPUBLISH\0\0\0\x01c\0\0\0\x01m";
        assert_eq!(ScriptOutput::encode(":1\r\n".into(), vec![publication.clone()]), output[..]);
        let decoded = ScriptOutput {
            reply: Reply::Encoded(":1\r\n".into()),
            publications: vec![publication],
        };
        assert_eq!(ScriptOutput::decode(Bytes::from_static(output)), Ok(Ok(decoded)));
    }
}
