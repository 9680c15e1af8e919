//! The configuration that two nodes compare during the handshake.

use std::fmt;

use meridian_wire::v1;
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::MAX_FRAGMENTED_BYTES;

/// The gRPC metadata key of a [`v1::LinkProfile`]. Nodes that predate it ignore it.
const METADATA_KEY: &str = "meridian-profile-bin";

/// How many differences a refusal spells out.
const SHOWN_DIFFERENCES: usize = 3;

/// Identifies a process and the configuration that its peers must share.
///
/// The comparison catches mistakes. It is not authentication: a peer without a profile is admitted.
#[derive(Clone)]
pub struct NodeProfile {
    key: [u8; blake3::KEY_LEN],
    accepted: Option<[u8; blake3::KEY_LEN]>,
    public: v1::LinkProfile,
}

impl NodeProfile {
    /// `process` is a random number, drawn at each start. The secret is never sent.
    #[must_use]
    pub fn new(process: u64, secret: &[u8]) -> Self {
        let key = key_of(secret);
        let secret_check = secret_check(&key, process);
        Self {
            key,
            accepted: None,
            public: v1::LinkProfile {
                process,
                secret_check,
                settings: Vec::new(),
                max_fragmented_bytes: MAX_FRAGMENTED_BYTES as u64,
            },
        }
    }

    /// Also admits peers that use another secret, while the cluster changes to or from it.
    #[must_use]
    pub fn accepting(self, secret: Option<&[u8]>) -> Self {
        Self { accepted: secret.map(key_of), ..self }
    }

    /// Adds a setting. A peer with another value under the same name is refused.
    ///
    /// Settings travel in an HTTP/2 header, so all of them together must stay below 11 KiB.
    #[must_use]
    pub fn with_setting(mut self, name: impl Into<String>, value: impl fmt::Display) -> Self {
        self.public.settings.push(v1::LinkSetting { name: name.into(), value: value.to_string() });
        self
    }

    /// The key of this node's messages.
    pub(crate) const fn key(&self) -> &[u8; blake3::KEY_LEN] {
        &self.key
    }

    /// Whether a peer's message fits one of the keys that peers may use.
    pub(crate) fn accepts(&self, fits: impl Fn(&[u8; blake3::KEY_LEN]) -> bool) -> bool {
        fits(&self.key) || self.accepted.as_ref().is_some_and(fits)
    }

    pub(crate) fn write_to(&self, metadata: &mut MetadataMap) {
        metadata.insert_bin(METADATA_KEY, MetadataValue::from_bytes(&self.public.encode_to_vec()));
    }

    /// Describes how a peer's configuration differs, if it does. A setting that only one side has
    /// is not a difference, so that a later version can add settings.
    pub(crate) fn difference(&self, theirs: &v1::LinkProfile) -> Option<String> {
        let secret = (!self
            .accepts(|key| theirs.secret_check == secret_check(key, theirs.process)))
        .then(|| "cluster.secret is not the same".to_owned());
        let settings = self.public.settings.iter().filter_map(|v1::LinkSetting { name, value }| {
            let other = &theirs.settings.iter().find(|other| other.name == *name)?.value;
            (other != value).then(|| {
                format!(
                    "{name} is `{}` on the peer and `{value}` on this node",
                    other.escape_debug()
                )
            })
        });
        let mut all = secret.into_iter().chain(settings);
        let mut shown: Vec<String> = all.by_ref().take(SHOWN_DIFFERENCES).collect();
        if let more @ 1.. = all.count() {
            shown.push(format!("and {more} more"));
        }
        (!shown.is_empty()).then(|| shown.join("; "))
    }
}

impl fmt::Debug for NodeProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeProfile").field("public", &self.public).finish_non_exhaustive()
    }
}

/// The profile that a peer sent, if any.
pub(crate) fn read_profile(metadata: &MetadataMap) -> Option<v1::LinkProfile> {
    v1::LinkProfile::decode(metadata.get_bin(METADATA_KEY)?.to_bytes().ok()?).ok()
}

fn key_of(secret: &[u8]) -> [u8; blake3::KEY_LEN] {
    blake3::derive_key("meridian 2026 link handshake v1", secret)
}

fn secret_check(key: &[u8; blake3::KEY_LEN], process: u64) -> u64 {
    let mut check = [0; 8];
    blake3::Hasher::new_keyed(key).update(&process.to_le_bytes()).finalize_xof().fill(&mut check);
    u64::from_le_bytes(check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_secret_nor_its_key_is_sent() {
        let secret = b"0123456789abcdef";
        let (profile, mut metadata) = (NodeProfile::new(1, secret), MetadataMap::new());
        profile.write_to(&mut metadata);
        let sent = metadata.get_bin(METADATA_KEY).unwrap().to_bytes().unwrap();
        for part in secret.windows(4).chain(profile.key.windows(4)) {
            assert!(!sent.windows(4).any(|window| window == part));
        }
        assert_ne!(profile.public.secret_check, NodeProfile::new(2, secret).public.secret_check);
    }

    #[test]
    fn many_differences_are_counted() {
        let profile = |value| {
            let with = |profile: NodeProfile, n| profile.with_setting(format!("s{n}"), value);
            (0..10).fold(NodeProfile::new(1, b"secret"), with)
        };
        let text = profile("a").difference(&profile("b").public).unwrap();
        assert!(text.ends_with("s2 is `b` on the peer and `a` on this node; and 7 more"), "{text}");
    }
}
