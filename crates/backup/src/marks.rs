//! What a backup or recovery point has read of a part, so that the next one reads only the changes.

use std::collections::BTreeMap;

use meridian_types::Millis;
use meridian_wire::operations::RangeMark;
use meridian_wire::records::{Record, to_base64};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::Repository;
use crate::error::Result;
use crate::manifest::{Part, to_json};

/// The most head digests of one part. A key without one is read whole when its TTL changes.
const MAX_HEADS: usize = 4_096;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Marks {
    pub(crate) ranges: Vec<RangeMark>,
    /// By the hash of their keys.
    heads: BTreeMap<String, HeadDigest>,
}

/// See [`meridian_wire::records::HEAD_DIGEST`].
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct HeadDigest {
    token: u64,
    digest: String,
    expires_ms: Option<u64>,
}

/// Marks without head digests are stored as in format 2.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Ranges(Vec<RangeMark>),
    All(Marks),
}

fn hash_of(key: &[u8]) -> String {
    format!("{:032x}", xxh3_128(key))
}

impl Marks {
    pub(crate) async fn of(repository: &Repository, part: &Part) -> Result<Self> {
        let Some(marks) = part.marks else { return Ok(Self::default()) };
        Ok(match repository.read_json(marks).await? {
            Stored::Ranges(ranges) => Self { ranges, ..Self::default() },
            Stored::All(marks) => marks,
        })
    }

    pub(crate) fn to_json(&self) -> Result<String> {
        if self.heads.is_empty() { to_json(&self.ranges) } else { to_json(self) }
    }

    /// The start of the next marks. A head digest holds until its key is read again.
    pub(crate) fn without_ranges(&self) -> Self {
        Self { ranges: Vec::new(), heads: self.heads.clone() }
    }

    pub(crate) fn take_head(&mut self, key: &[u8]) -> Option<String> {
        self.heads.remove(&hash_of(key)).map(|head| head.digest)
    }

    pub(crate) fn drop_heads_in(&mut self, first_token: u64, last_token: u64) {
        self.heads.retain(|_, head| !(first_token..=last_token).contains(&head.token));
    }

    /// A late renewal cannot revive the records that a merge has dropped as expired.
    pub(crate) fn drop_heads_expired_by(&mut self, time: Millis) {
        self.heads.retain(|_, head| head.expires_ms.is_none_or(|at| at > time.0));
    }

    /// Keeps the digest of a key's first page, unless a later page has another.
    pub(crate) fn note_head(&mut self, token: u64, record: &Record, is_first_page: bool) {
        let (hash, digest) = (hash_of(&record.key), to_base64(&record.value));
        if is_first_page && !digest.is_empty() && self.heads.len() < MAX_HEADS {
            let expires_ms = record.expires.map(|at| at.0);
            self.heads.insert(hash, HeadDigest { token, digest, expires_ms });
        } else if self.heads.get(&hash).is_some_and(|head| head.digest != digest) {
            self.heads.remove(&hash);
        }
    }
}
