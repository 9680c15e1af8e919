//! The latest slow commands, for `SLOWLOG`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use meridian_front::clock;
use parking_lot::Mutex;

use crate::codec::args::RawCommand;
use crate::codec::reply::Reply;

/// The threshold and the length of the log are Redis's defaults.
pub(crate) const SLOWER_THAN: Duration = Duration::from_millis(10);
pub(crate) const MAX_KEPT: usize = 128;
/// The most arguments of an entry. The last one then counts the rest.
const MAX_ARGS: usize = 32;
/// Most bytes that are kept of an argument.
const MAX_ARG_BYTES: usize = 128;

/// A command up to this size is split into words only when the log is read.
const MAX_WHOLE_BYTES: usize = 1_024;

#[derive(Clone, Debug)]
enum Kept {
    Whole(Box<[u8]>),
    Shortened(Vec<Bytes>),
}

impl Kept {
    fn words(&self) -> Vec<Bytes> {
        match self {
            Self::Whole(piece) => shown_words(&RawCommand::Piece(piece.clone().into())),
            Self::Shortened(words) => words.clone(),
        }
    }
}

#[derive(Clone, Debug)]
struct Slow {
    id: i64,
    /// When it was answered, in seconds since the Unix epoch.
    at: u64,
    took: Duration,
    command: Kept,
    peer: Option<SocketAddr>,
    name: String,
}

#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The next id, which a reset does not change.
    count: i64,
    /// Oldest first.
    latest: VecDeque<Slow>,
}

impl SlowLog {
    pub(crate) fn note(
        &self,
        command: &RawCommand,
        took: Duration,
        (peer, name): (Option<SocketAddr>, String),
    ) {
        let command = match command {
            // On an overloaded node every command is slow, so this must be cheap.
            RawCommand::Piece(piece) if piece.len() <= MAX_WHOLE_BYTES => {
                Kept::Whole(piece[..].into())
            }
            long => Kept::Shortened(shown_words(long)),
        };
        let mut log = self.0.lock();
        if log.latest.len() == MAX_KEPT {
            log.latest.pop_front();
        }
        let (id, at) = (log.count, clock::now().0 / 1_000);
        log.latest.push_back(Slow { id, at, took, command, peer, name });
        log.count += 1;
    }

    /// The latest ones, newest first.
    pub(crate) fn latest(&self, most: usize) -> Reply {
        Reply::Array(self.0.lock().latest.iter().rev().take(most).map(Slow::reply).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().latest.len()
    }

    pub(crate) fn clear(&self) {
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
            Reply::Array(self.command.words().into_iter().map(Reply::Bulk).collect()),
            Reply::Text(self.peer.map(|peer| peer.to_string()).unwrap_or_default()),
            Reply::Text(self.name.clone()),
        ])
    }
}

fn shown_words(command: &RawCommand) -> Vec<Bytes> {
    let words = command.words();
    let mut kept: Vec<Bytes> = words.iter().take(MAX_ARGS).map(|word| shortened(word)).collect();
    if words.len() > MAX_ARGS {
        kept[MAX_ARGS - 1] = format!("... ({} more arguments)", words.len() - MAX_ARGS + 1).into();
    }
    kept
}

/// Copies the word, so that the log does not keep the input buffer alive.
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

    fn noted(log: &SlowLog, command: &RawCommand) {
        log.note(command, Duration::from_millis(12), ("1.2.3.4:5".parse().ok(), String::new()));
    }

    #[test]
    fn a_command_is_shown_as_it_was_sent() {
        let piece =
            RawCommand::Piece(Bytes::from_static(b"SET\r\n$3\r\na\r\n\r\n$0\r\n\r\n$2\r\nxy"));
        assert_eq!(piece.words(), [&b"SET"[..], b"a\r\n", b"", b"xy"]);
        assert_eq!(RawCommand::Piece(Bytes::from_static(b"PING")).words(), [b"PING"]);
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
        let long =
            RawCommand::Words(vec![Bytes::from(vec![b'x'; MAX_ARG_BYTES + 3]); MAX_ARGS + 2]);
        for _ in 0..=MAX_KEPT {
            noted(&log, &long);
        }
        assert_eq!(log.len(), MAX_KEPT);
        let newest = log.0.lock().latest.back().cloned().unwrap();
        assert_eq!((newest.id, newest.command.words().len()), (128, MAX_ARGS));
        assert!(newest.command.words()[0].ends_with(b"x... (3 more bytes)"));
        assert_eq!(newest.command.words()[MAX_ARGS - 1], "... (3 more arguments)");
        log.clear();
        noted(&log, &long);
        assert_eq!((log.len(), log.0.lock().latest[0].id), (1, 129), "ids go on");
    }
}
