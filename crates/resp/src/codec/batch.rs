//! Whole commands that were cut off a connection's input together.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::args::Args;
use super::frame::{Frame, FrameError, FrameLimits, Parser};

/// The input after which a batch takes no more commands. Parsed commands are larger than their input.
const BATCH_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct FrameBatch {
    block: Bytes,
    spans: Vec<Range<usize>>,
    pub(crate) frames: VecDeque<Frame>,
    /// The spans of the next frame start here.
    at: usize,
}

impl FrameBatch {
    /// Takes up to `most` commands, and returns the protocol error that follows them, if any.
    pub(crate) fn fill(
        &mut self,
        parser: &mut Parser,
        input: &mut BytesMut,
        limits: &FrameLimits,
        most: usize,
    ) -> Option<FrameError> {
        let mut fault = None;
        while fault.is_none()
            && self.frames.len() < most
            && (self.frames.is_empty() || parser.whole() < BATCH_BYTES)
        {
            match parser.next(input, limits) {
                Ok(Some(Frame::Empty)) => {}
                Ok(Some(frame)) => self.frames.push_back(frame),
                Ok(None) => break,
                Err(error) => fault = Some(error),
            }
        }
        self.at = 0;
        self.release();
        // Even an empty view shares the buffer, which would then be copied whole for every read.
        if parser.whole() > 0 {
            self.block = input.split_to(parser.whole()).freeze();
            parser.cut(&mut self.spans);
        }
        fault
    }

    /// The arguments of the frame that was just taken from [`Self::frames`].
    pub(crate) fn take_args<'a>(&'a mut self, frame: &'a Frame) -> Option<Args<'a>> {
        match frame {
            Frame::Array(count) => {
                let from = self.at;
                self.at += count;
                let spans = self.spans.get(from..self.at).unwrap_or_default();
                Some(Args::Spans { block: &self.block, spans })
            }
            Frame::Inline(words) => Some(Args::Words(words)),
            Frame::Empty => None,
        }
    }

    /// A word of the next command, unless that is an inline one.
    pub(crate) fn next_word(&self, n: usize) -> Option<&[u8]> {
        let has_it = matches!(self.frames.front(), Some(Frame::Array(count)) if n < *count);
        self.block.get(self.spans.get(self.at + n).filter(|_| has_it)?.clone())
    }

    /// The names of the next commands, up to the first inline one.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.frames.iter().scan(self.at, |at, frame| {
            let Frame::Array(count) = frame else { return None };
            self.block.get(self.spans.get(std::mem::replace(at, *at + count))?.clone())
        })
    }

    /// Lets go of the input, once all frames are taken.
    pub(crate) fn release(&mut self) {
        self.block = Bytes::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_command_is_not_copied_for_every_read() {
        let most = 16 << 20;
        let limits = FrameLimits { args: 1, arg_bytes: most, inline_bytes: 0, command_bytes: most };
        let (mut batch, mut parser) = (FrameBatch::default(), Parser::default());
        let (mut input, mut moves) = (BytesMut::from("*1\r\n$1\r\na\r\n*1\r\n$9000000\r\n"), 0);
        for _ in 0..500 {
            assert_eq!(batch.fill(&mut parser, &mut input, &limits, 1), None);
            batch.frames.clear();
            let before = input.as_ptr();
            input.extend_from_slice(&[0; 4096]);
            moves += usize::from(input.as_ptr() != before);
        }
        assert!(moves < 20, "{moves}");
    }
}
