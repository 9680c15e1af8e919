//! The replies of one stream that wait for their client.

use std::collections::VecDeque;

use meridian_wire::v1::{CallReply, CallReplyBatch};
use prost::Message;

/// A longer response is sent in parts of this size.
const PART_BYTES: usize = 32 << 10;

/// A batch takes no further whole reply beyond this size.
const BATCH_BYTES: usize = 64 << 10;

struct Unsent<S> {
    reply: CallReply,
    /// Its whole size, because the parts share one allocation.
    bytes: usize,
    _slot: S,
}

/// Each reply keeps its call's slot `S` until it has left.
pub(super) struct Outbox<S> {
    whole: VecDeque<Unsent<S>>,
    /// These take turns, with one part in each batch.
    parted: VecDeque<Unsent<S>>,
    bytes: usize,
    closing_after: Option<u64>,
}

impl<S> Outbox<S> {
    pub(super) const fn new() -> Self {
        Self { whole: VecDeque::new(), parted: VecDeque::new(), bytes: 0, closing_after: None }
    }

    /// The number of replies.
    pub(super) fn len(&self) -> usize {
        self.whole.len() + self.parted.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0 && self.closing_after.is_none()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, reply: CallReply, slot: S) {
        let (bytes, is_long) = (reply.encoded_len(), reply.response.len() > PART_BYTES);
        self.bytes += bytes;
        let queue = if is_long { &mut self.parted } else { &mut self.whole };
        queue.push_back(Unsent { reply, bytes, _slot: slot });
    }

    pub(super) const fn close_after(&mut self, id: u64) {
        self.closing_after = Some(id);
    }

    pub(super) fn next_batch(&mut self) -> CallReplyBatch {
        let (mut batch, before) = (CallReplyBatch::default(), self.bytes);
        batch.closing_after = self.closing_after.take();
        batch.replies.reserve(self.whole.len());
        while before - self.bytes < BATCH_BYTES
            && let Some(unsent) = self.whole.pop_front()
        {
            self.bytes -= unsent.bytes;
            batch.replies.push(unsent.reply);
        }
        match self.parted.pop_front() {
            Some(mut unsent) if unsent.reply.response.len() > PART_BYTES => {
                let mut part = CallReply::default();
                (part.id, part.more) = (unsent.reply.id, true);
                part.response = unsent.reply.response.split_to(PART_BYTES);
                batch.replies.push(part);
                self.parted.push_back(unsent);
            }
            Some(unsent) => {
                self.bytes -= unsent.bytes;
                batch.replies.push(unsent.reply);
            }
            None => {}
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(id: u64, bytes: usize) -> CallReply {
        let mut reply = CallReply::default();
        (reply.id, reply.response, reply.session) = (id, vec![7; bytes].into(), "token".into());
        reply
    }

    fn next(outbox: &mut Outbox<()>) -> Vec<(u64, usize, bool)> {
        let replies = outbox.next_batch().replies;
        assert!(replies.iter().all(|it| it.more == it.session.is_empty()));
        replies.iter().map(|it| (it.id, it.response.len(), it.more)).collect()
    }

    #[test]
    fn short_replies_pass_between_the_parts_of_long_ones() {
        let mut outbox = Outbox::new();
        outbox.push(reply(1, 2 * PART_BYTES + 1), ());
        outbox.push(reply(2, 2 * PART_BYTES), ());
        assert_eq!(next(&mut outbox), [(1, PART_BYTES, true)]);
        outbox.push(reply(3, 0), ());
        outbox.push(reply(4, 9), ());
        assert_eq!(next(&mut outbox), [(3, 0, false), (4, 9, false), (2, PART_BYTES, true)]);
        assert!(outbox.bytes() > 4 * PART_BYTES);
        assert_eq!(next(&mut outbox), [(1, PART_BYTES, true)]);
        assert_eq!(next(&mut outbox), [(2, PART_BYTES, false)]);
        assert_eq!(next(&mut outbox), [(1, 1, false)]);
        assert!(outbox.is_empty() && outbox.bytes() == 0);
    }

    #[test]
    fn a_batch_is_bounded() {
        let mut outbox = Outbox::new();
        (1..=5).for_each(|id| outbox.push(reply(id, PART_BYTES), ()));
        assert_eq!((next(&mut outbox).len(), outbox.len()), (2, 3));
    }
}
