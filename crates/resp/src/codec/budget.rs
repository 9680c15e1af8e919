//! The size limit of a reply.
//!
//! A reply shares its values until it is encoded, so a small one in memory can be huge on the wire.

use meridian_service::RequestError;

use super::error::Replied;
use super::reply::Reply;

/// The most bytes in a reply, and in a collection that a command reads whole.
pub(crate) const MAX_REPLY_BYTES: usize = 32 << 20;
/// Bounds the memory of a reply whose values are tiny.
const MAX_ELEMENTS: usize = 4_000_000;

/// The size of a reply that is being built.
#[derive(Debug, Default)]
pub(crate) struct ReplyBudget {
    bytes: usize,
    elements: usize,
}

impl ReplyBudget {
    /// The approximate size of a reply in memory.
    pub(crate) fn size_of(reply: &Reply) -> usize {
        let mut budget = Self::default();
        budget.count(reply);
        budget.bytes + (budget.elements - 1) * size_of::<Reply>()
    }

    /// Counts a part of the reply, and returns it if it fits.
    pub(crate) fn admit(&mut self, part: Reply) -> Replied {
        self.count(&part);
        Ok(self.check().map(|()| part)?)
    }

    /// Fails if the parts so far exceed the limit.
    pub(crate) fn check(&self) -> Result<(), RequestError> {
        if self.bytes > MAX_REPLY_BYTES || self.elements > MAX_ELEMENTS {
            return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
        }
        Ok(())
    }

    pub(crate) fn count(&mut self, part: &Reply) {
        self.elements += 1;
        match part {
            Reply::Bulk(bytes) | Reply::Encoded(bytes) => self.bytes += bytes.len(),
            Reply::Error(text) | Reply::Text(text) | Reply::Verbatim(text) => {
                self.bytes += text.len()
            }
            Reply::Array(all) | Reply::Set(all) | Reply::Push(all) | Reply::Each(all) => {
                all.iter().for_each(|it| self.count(it));
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
                pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|it| self.count(it));
            }
            Reply::Simple(_)
            | Reply::Integer(_)
            | Reply::Double(_)
            | Reply::Null
            | Reply::NullArray
            | Reply::Silence => {}
        }
    }
}
