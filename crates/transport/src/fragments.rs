//! Splits large messages into fragments, and reassembles them.

use bytes::Bytes;
use meridian_wire::v1;
use tokio::sync::OwnedSemaphorePermit;

/// The largest message that a node with a profile accepts in fragments, and the memory that it
/// spends at a time on reassembling messages above [`LinkOptions::message_bytes`].
///
/// [`LinkOptions::message_bytes`]: crate::LinkOptions::message_bytes
pub const MAX_FRAGMENTED_BYTES: usize = 1 << 30;

/// Messages above this size are fragmented, so that pings pass them and their progress is visible.
pub(crate) const FRAGMENT_ABOVE: usize = 1 << 20;

/// The same between datacenters, where the line may be slow. It is also the size of their frames.
pub(crate) const REMOTE_FRAGMENT_BYTES: usize = 32 << 10;

/// Takes the next fragment off the unsent rest of a message.
pub(crate) fn split(rest: &mut Bytes, size: usize) -> v1::Fragment {
    let data = rest.split_to(size.max(1).min(rest.len()));
    v1::Fragment { data, remaining: rest.len() as u64 }
}

/// The size of the message that starts with this fragment, unless it is too large.
pub(crate) fn message_size(first: &v1::Fragment) -> Option<usize> {
    let size = usize::try_from(first.remaining).ok()?.checked_add(first.data.len())?;
    (size <= MAX_FRAGMENTED_BYTES).then_some(size)
}

/// A message whose fragments are arriving.
pub(crate) struct Reassembly {
    data: Vec<u8>,
    size: usize,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Reassembly {
    pub(crate) fn new(size: usize, memory: Option<OwnedSemaphorePermit>) -> Self {
        Self { data: Vec::new(), size, _memory: memory }
    }

    /// Appends a fragment. `None`: it does not continue this message, or memory has run out.
    pub(crate) fn append(&mut self, fragment: &v1::Fragment) -> Option<()> {
        let missing = self.size - self.data.len();
        message_size(fragment).filter(|size| *size == missing)?;
        self.data.try_reserve_exact(missing).ok()?;
        self.data.extend_from_slice(&fragment.data);
        Some(())
    }

    pub(crate) fn finish(self) -> Bytes {
        self.data.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(data: &'static str, remaining: u64) -> v1::Fragment {
        v1::Fragment { data: data.into(), remaining }
    }

    #[test]
    fn sizes_that_are_too_large_or_do_not_add_up_are_refused() {
        assert_eq!(message_size(&fragment("a", MAX_FRAGMENTED_BYTES as u64)), None);
        assert_eq!(message_size(&fragment("a", u64::MAX)), None);
        let mut message = Reassembly::new(4, None);
        assert_eq!(message.append(&fragment("ab", 2)), Some(()));
        for wrong in [fragment("c", 0), fragment("cde", 0), fragment("cd", 1)] {
            assert_eq!(message.append(&wrong), None);
        }
        assert_eq!(message.append(&fragment("cd", 0)), Some(()));
        assert_eq!(message.finish(), "abcd");
    }
}
