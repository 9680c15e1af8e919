//! `SLOWLOG`: the latest commands that took long, as this door saw them.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::frame::number;
use super::reply::Reply;
use crate::clock;

/// Commands that take longer are kept. Redis' own default.
pub(super) const SLOWER_THAN: Duration = Duration::from_millis(10);
/// Most that are kept. Redis' own default.
pub(super) const MAX_KEPT: usize = 128;
/// Most arguments that are kept of one, the last of which says how many more there were.
const MAX_ARGS: usize = 32;
/// Most bytes that are kept of an argument.
const MAX_ARG_BYTES: usize = 128;

/// A command as its client said it. It shares the bytes that were read, and is taken apart only if it was slow.
#[derive(Clone, Debug)]
pub(super) enum Said {
    /// From the first byte of the name to the last one of the arguments, with the lengths between them.
    Piece(Bytes),
    /// Words of an inline command.
    Words(Vec<Bytes>),
}

impl Said {
    /// The approximate size of the command.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Piece(piece) => piece.len(),
            Self::Words(words) => words.iter().map(Bytes::len).sum(),
        }
    }

    /// The name and the arguments.
    pub(super) fn words(&self) -> Vec<&[u8]> {
        let mut rest = match self {
            Self::Words(words) => return words.iter().map(|word| &**word).collect(),
            Self::Piece(piece) => &**piece,
        };
        // No name has a line's end in it, and what follows says how long it is.
        let name = rest.iter().position(|byte| *byte == b'\r').unwrap_or(rest.len());
        let mut words = vec![&rest[..name]];
        rest = &rest[name..];
        while let Some((word, behind)) = next(rest) {
            words.push(word);
            rest = behind;
        }
        words
    }
}

/// The argument behind a line's end and its length, and what follows it.
fn next(rest: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = rest.strip_prefix(b"\r\n$")?;
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    let length = usize::try_from(number(&rest[..end])?).ok()?;
    rest.get(end + 2..)?.split_at_checked(length)
}

/// One slow command.
#[derive(Clone, Debug)]
struct Slow {
    id: i64,
    /// When it was answered, in seconds since the Unix epoch.
    at: u64,
    took: Duration,
    words: Vec<Bytes>,
    peer: Option<SocketAddr>,
    name: String,
}

/// See the module. Written to by slow commands alone.
#[derive(Debug, Default)]
pub(super) struct SlowLog(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    /// How many there were ever, also before a reset.
    count: i64,
    /// Oldest first.
    latest: VecDeque<Slow>,
}

impl SlowLog {
    pub(super) fn note(
        &self,
        said: &Said,
        took: Duration,
        (peer, name): (Option<SocketAddr>, String),
    ) {
        let words = said.words();
        let mut kept: Vec<Bytes> =
            words.iter().take(MAX_ARGS).map(|word| shortened(word)).collect();
        if words.len() > MAX_ARGS {
            let more = words.len() - MAX_ARGS + 1;
            kept.truncate(MAX_ARGS - 1);
            kept.push(format!("... ({more} more arguments)").into());
        }
        let mut log = self.0.lock();
        if log.latest.len() == MAX_KEPT {
            log.latest.pop_front();
        }
        let (id, at) = (log.count, clock::now().0 / 1_000);
        log.latest.push_back(Slow { id, at, took, words: kept, peer, name });
        log.count += 1;
    }

    /// The latest ones, newest first.
    pub(super) fn latest(&self, most: usize) -> Reply {
        Reply::Array(self.0.lock().latest.iter().rev().take(most).map(Slow::reply).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().latest.len()
    }

    pub(super) fn clear(&self) {
        self.0.lock().latest.clear();
    }
}

impl Slow {
    fn reply(&self) -> Reply {
        let integer = |n: u128| Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX));
        Reply::Array(vec![
            Reply::Integer(self.id),
            integer(self.at.into()),
            integer(self.took.as_micros()),
            Reply::Array(self.words.iter().cloned().map(Reply::Bulk).collect()),
            Reply::Text(self.peer.map(|peer| peer.to_string()).unwrap_or_default()),
            Reply::Text(self.name.clone()),
        ])
    }
}

/// A copy, so that the log does not hold on to what a connection has read.
fn shortened(word: &[u8]) -> Bytes {
    match word.get(..MAX_ARG_BYTES) {
        Some(start) if word.len() > MAX_ARG_BYTES => {
            let more = format!("... ({} more bytes)", word.len() - MAX_ARG_BYTES);
            [start, more.as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(log: &SlowLog, said: &Said) {
        log.note(said, Duration::from_millis(12), ("1.2.3.4:5".parse().ok(), String::new()));
    }

    #[test]
    fn a_command_is_shown_as_it_was_said() {
        let piece = Said::Piece(Bytes::from_static(b"SET\r\n$3\r\na\r\n\r\n$0\r\n\r\n$2\r\nxy"));
        assert_eq!(piece.words(), [&b"SET"[..], b"a\r\n", b"", b"xy"]);
        assert_eq!(Said::Piece(Bytes::from_static(b"PING")).words(), [b"PING"]);
        let log = SlowLog::default();
        noted(&log, &piece);
        let Reply::Array(shown) = log.latest(10) else { panic!() };
        let Reply::Array(parts) = &shown[0] else { panic!() };
        assert_eq!((&parts[0], &parts[2]), (&Reply::Integer(0), &Reply::Integer(12_000)));
        assert_eq!(parts[4], Reply::Text("1.2.3.4:5".to_owned()));
    }

    #[test]
    fn the_latest_are_kept_and_of_each_so_much() {
        let log = SlowLog::default();
        let long = Said::Words(vec![Bytes::from(vec![b'x'; MAX_ARG_BYTES + 3]); MAX_ARGS + 2]);
        for _ in 0..=MAX_KEPT {
            noted(&log, &long);
        }
        assert_eq!(log.len(), MAX_KEPT);
        let newest = log.0.lock().latest.back().cloned().unwrap();
        assert_eq!((newest.id, newest.words.len()), (128, MAX_ARGS));
        assert!(newest.words[0].ends_with(b"x... (3 more bytes)"));
        assert_eq!(newest.words[MAX_ARGS - 1], "... (3 more arguments)");
        log.clear();
        noted(&log, &long);
        assert_eq!((log.len(), log.0.lock().latest[0].id), (1, 129), "ids go on");
    }
}
