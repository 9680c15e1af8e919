//! The values of clients' recent plain writes.
//!
//! A receipt has only a value's fingerprint, and a retry usually brings the value again. This log
//! serves the rare retry that brings another. It has no index, which would cost every write.

use bytes::Bytes;
use meridian_types::WriteId;
use parking_lot::Mutex;

const STRIPES: usize = 4;

/// Records of a write ID, a length as u32 and the value. The second log is the older.
type Logs = [Vec<u8>; 2];

pub(super) struct RecentValues {
    stripes: [Mutex<Logs>; STRIPES],
    log_bytes: usize,
}

impl RecentValues {
    pub(super) fn new(bytes: usize) -> Self {
        Self { stripes: Default::default(), log_bytes: bytes / STRIPES / 2 }
    }

    fn stripe(&self, id: WriteId) -> &Mutex<Logs> {
        &self.stripes[usize::from(id.to_bytes()[15]) % STRIPES]
    }

    pub(super) fn note(&self, id: WriteId, value: &[u8]) {
        let bytes = size_of::<WriteId>() + size_of::<u32>() + value.len();
        let (Ok(length), true) = (u32::try_from(value.len()), bytes <= self.log_bytes) else {
            return;
        };
        let [log, older] = &mut *self.stripe(id).lock();
        if log.len() + bytes > self.log_bytes {
            std::mem::swap(log, older);
            log.clear();
        }
        log.reserve_exact(self.log_bytes - log.len());
        for part in [&id.to_bytes()[..], &length.to_ne_bytes(), value] {
            log.extend_from_slice(part);
        }
    }

    /// The values that were written under an ID, which a client may use for several keys.
    pub(super) fn find(&self, id: WriteId) -> Vec<Bytes> {
        let mut found = Vec::new();
        for mut unread in self.stripe(id).lock().iter().map(Vec::as_slice) {
            while let Some((name, rest)) = unread.split_first_chunk()
                && let Some((length, rest)) = rest.split_first_chunk()
            {
                let value;
                (value, unread) = rest.split_at(u32::from_ne_bytes(*length) as usize);
                found.extend((*name == id.to_bytes()).then(|| Bytes::copy_from_slice(value)));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_values_stay_within_the_bytes() {
        let (values, id) =
            (RecentValues::new(STRIPES * 2 * 100), |n| WriteId::from_bytes([n * 4; 16]));
        (0..10).for_each(|n| values.note(id(n), &[n; 30]));
        values.note(id(10), &[0; 81]);
        let kept = (0..=10).filter(|n| values.find(id(*n)) == [vec![*n; 30]]);
        assert_eq!(Vec::from_iter(kept), [6, 7, 8, 9]);
        assert!(values.find(id(10)).is_empty());
    }
}
