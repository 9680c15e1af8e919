//! Cuts the items of any source into requests.

use meridian_transfer::Item;
use meridian_wire::records::Record;
use tokio::sync::mpsc;

/// A request stays within this size, unless it is a single record.
const BATCH_BYTES: usize = 1 << 20;

/// The items of one request.
#[derive(Debug, Default)]
pub(super) struct Piece {
    pub(super) items: Vec<Item>,
    /// Whether it starts in the middle of a key.
    pub(super) continues_key: bool,
}

fn size(item: &Item) -> usize {
    let size = |record: &Record| record.key.len() + record.subkey.len() + record.value.len();
    item.record.as_ref().map_or(0, size)
}

/// Reads on a thread of its own, one piece ahead. An error of the source is the last message.
pub(super) fn read_ahead(
    items: impl Iterator<Item = anyhow::Result<Item>> + Send + 'static,
    rows: usize,
) -> std::io::Result<mpsc::Receiver<anyhow::Result<Piece>>> {
    let (sender, receiver) = mpsc::channel(1);
    let read = move || cut(items, rows, |piece| sender.blocking_send(piece).ok());
    std::thread::Builder::new().name("read".to_owned()).spawn(read)?;
    Ok(receiver)
}

/// Ends early if `send` returns `None`.
fn cut(
    items: impl Iterator<Item = anyhow::Result<Item>>,
    rows: usize,
    mut send: impl FnMut(anyhow::Result<Piece>) -> Option<()>,
) -> Option<()> {
    let (mut piece, mut bytes, mut last_key) = (Piece::default(), 0, None);
    for item in items {
        let item = match item {
            Ok(item) => item,
            Err(error) => return send(Err(error)),
        };
        if piece.items.len() == rows || bytes > 0 && bytes + size(&item) > BATCH_BYTES {
            send(Ok(std::mem::take(&mut piece)))?;
            bytes = 0;
        }
        if let Ok(record) = &item.record {
            let is_same_key = last_key.replace(record.key.clone()).as_ref() == Some(&record.key);
            piece.continues_key |= bytes == 0 && is_same_key;
        }
        bytes += size(&item);
        piece.items.push(item);
    }
    send(Ok(piece))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_bounded_and_say_when_they_continue_a_key() {
        let records = [("a", 1), ("b", 1), ("b", 1), ("c", BATCH_BYTES), ("d", 1), ("e", 1)];
        let items = records.into_iter().zip(1..).map(|((key, bytes), line)| {
            let record = Record { key: key.into(), value: vec![0; bytes].into(), ..<_>::default() };
            Ok(Item { line, record: Ok(record) })
        });
        let mut pieces = Vec::new();
        cut(items, 2, |piece| piece.ok().map(|it| pieces.push((it.items.len(), it.continues_key))));
        assert_eq!(pieces, [(2, false), (1, true), (1, false), (2, false)]);
    }
}
