//! The envelope that tells which ring a message's vnode numbers refer to
//! (`docs/formats/ring-frames.md`).

use bytes::Bytes;
use meridian_types::Incarnation;

/// No protobuf message starts with either byte, because field number 0 is invalid.
const MESSAGE: u8 = 0;
const NOTICE: u8 = 1;

/// What a link carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingFrame {
    /// An encoded message of a node whose ring has had `splits` splits.
    Message {
        /// The sender's number of splits.
        splits: u8,
        /// The message.
        message: Bytes,
    },
    /// The sender's progress in a split.
    Notice(SplitNotice),
}

/// A node's progress in a split. Nodes of all rings understand it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitNotice {
    /// The number of splits that the sender has completed.
    pub splits: u8,
    /// The highest number of splits that it has heard of.
    pub wanted: u8,
    /// The number of splits for which it has finished its running requests.
    pub drained: u8,
    /// Its incarnation. A split can start a new one without a new handshake.
    pub incarnation: Incarnation,
}

impl RingFrame {
    /// Encodes the frame. A message of the initial ring has no envelope.
    #[must_use]
    pub fn encode(self) -> Bytes {
        match self {
            Self::Message { splits: 0, message } => message,
            Self::Message { splits, message } => [&[MESSAGE, splits], &message[..]].concat().into(),
            Self::Notice(SplitNotice { splits, wanted, drained, incarnation }) => {
                let head = [NOTICE, splits, wanted, drained];
                [&head[..], &incarnation.0.to_be_bytes()].concat().into()
            }
        }
    }

    /// Decodes a frame. Anything without an envelope is a message of the initial ring.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Self {
        match bytes[..] {
            [MESSAGE, splits @ 1..=u8::MAX, ..] => {
                Self::Message { splits, message: bytes.slice(2..) }
            }
            [NOTICE, splits, wanted, drained, a, b, c, d, e, f, g, h] => {
                let incarnation = Incarnation(u64::from_be_bytes([a, b, c, d, e, f, g, h]));
                Self::Notice(SplitNotice { splits, wanted, drained, incarnation })
            }
            _ => Self::Message { splits: 0, message: bytes },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let message = Bytes::from_static(&[0x08, 0x01]);
        let notice = SplitNotice { splits: 1, wanted: 3, drained: 2, incarnation: Incarnation(9) };
        let frames: [(RingFrame, &[u8]); 3] = [
            (RingFrame::Message { splits: 0, message: message.clone() }, &[0x08, 0x01]),
            (RingFrame::Message { splits: 2, message }, &[0, 2, 0x08, 0x01]),
            (RingFrame::Notice(notice), &[1, 1, 3, 2, 0, 0, 0, 0, 0, 0, 0, 9]),
        ];
        for (frame, bytes) in frames {
            assert_eq!(frame.clone().encode(), bytes);
            assert_eq!(RingFrame::decode(Bytes::copy_from_slice(bytes)), frame);
        }
    }
}
