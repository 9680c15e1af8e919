//! The causal context as a client holds it: opaque, versioned, bound to its row, authenticated.

use meridian_types::TableId;
use meridian_types::varint::{DecodeError, Reader, put_u64};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{check_version, decode_prerequisite};
use crate::{Context, CounterSet, DotSet, packing};

/// Bytes of the authentication code: BLAKE3's output cut to 128 bits.
pub(crate) const MAC_BYTES: usize = 16;

/// The first byte of a token that starts with a key version.
const VERSIONED: u8 = 0xf1;

/// The first byte of a token whose ranges are packed.
const PACKED: u8 = 0xf2;

/// A context with more gaps is worth packing.
const MAX_PLAIN_GAPS: usize = 256;

/// The cluster's secret that tokens are authenticated with. Every node has the same.
#[derive(Clone)]
pub struct TokenKey {
    context: [u8; 32],
    session: [u8; 32],
    /// Opens tokens too, but seals none.
    accepted: Option<Box<Self>>,
}

impl TokenKey {
    /// Derives the key from the cluster's secret.
    #[must_use]
    pub fn derive(secret: &[u8]) -> Self {
        Self {
            context: blake3::derive_key("meridian 2026 causal context token v1", secret),
            session: blake3::derive_key("meridian 2026 session token v1", secret),
            accepted: None,
        }
    }

    /// Also opens the tokens of another secret, while the cluster changes to or from it.
    #[must_use]
    pub fn accepting(self, secret: Option<&[u8]>) -> Self {
        Self { accepted: secret.map(|it| Box::new(Self::derive(it))), ..self }
    }

    /// Whether `given` is the code that this key or the accepted one computes.
    pub(crate) fn verifies(&self, given: &[u8], code: impl Fn(&Self) -> [u8; MAC_BYTES]) -> bool {
        [self].into_iter().chain(self.accepted.as_deref()).any(|key| same(&code(key), given))
    }

    /// The key of sessions: a context is no session, and no session a context.
    pub(crate) fn session(&self) -> &[u8; 32] {
        &self.session
    }
}

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

/// The row that a token belongs to.
///
/// A context is exact for its own row only: its base covers dots of every row of the vnode, also
/// of those that its reader never read. A put to another row under it would remove values that
/// nobody saw, so a token names its table and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenScope<'a> {
    /// The table.
    pub table: TableId,
    /// The row's key.
    pub key: &'a [u8],
}

/// A sealed context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContextToken(Vec<u8>);

/// A token that is not accepted. Nothing was changed; read the key again for a fresh one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The bytes are no token, or were cut.
    #[error("the causal context is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// The token was given for another table.
    #[error("the causal context belongs to another table (id {given}, expected {asked})")]
    OtherTable {
        /// The table that the token names.
        given: TableId,
        /// The table that was asked for.
        asked: TableId,
    },
    /// The token was given for another key.
    #[error("the causal context belongs to another key of this table")]
    OtherKey,
    /// The authentication code does not fit: changed on the way, or from another cluster.
    #[error("the causal context was modified or was not issued by this cluster")]
    Forged,
}

impl ContextToken {
    /// Seals a reader's context.
    #[must_use]
    pub fn seal(key: &TokenKey, scope: TokenScope<'_>, context: &Context) -> Self {
        Self::seal_with(Vec::with_capacity(64), key, scope, context, CounterSet::encode)
    }

    /// As [`Self::seal`], but packs a long context.
    #[must_use]
    pub fn seal_packed(key: &TokenKey, scope: TokenScope<'_>, context: &Context) -> Self {
        let plain = Self::seal(key, scope, context);
        if context.gaps() <= MAX_PLAIN_GAPS {
            return plain;
        }
        let mut prefix = vec![PACKED];
        put_u64(&mut prefix, plain.0.len() as u64);
        let packed = Self::seal_with(prefix, key, scope, context, packing::pack);
        if packed.0.len() < plain.0.len() { packed } else { plain }
    }

    fn seal_with(
        mut out: Vec<u8>,
        key: &TokenKey,
        scope: TokenScope<'_>,
        context: &Context,
        encode: impl Fn(&CounterSet, &mut Vec<u8>),
    ) -> Self {
        context.encode_prerequisite(&mut out);
        out.push(context.seen.version());
        put_u64(&mut out, u64::from(scope.table.0));
        out.extend_from_slice(&xxh3_64(scope.key).to_be_bytes());
        context.seen.encode_with(&mut out, encode);
        let mac = mac(key, scope, &out);
        out.extend_from_slice(&mac);
        Self(out)
    }

    /// Opens a token for the row that a client wants to write.
    ///
    /// # Errors
    /// See [`TokenError`]. A token that is not exactly what was sealed for this row under
    /// this key is never accepted.
    pub fn open(
        key: &TokenKey,
        scope: TokenScope<'_>,
        token: &[u8],
    ) -> Result<Context, TokenError> {
        let token = Self::split_version(token).map_or(token, |(_, sealed)| sealed);
        let mut reader = Reader::new(token);
        let is_packed = read_unpacked_len(token, &mut reader)?.is_some();
        let (prerequisite, len) = decode_prerequisite(&token[reader.position()..])?;
        reader.take(len, "prerequisite")?;
        let version = reader.u8("version of a context")?;
        check_version("context", version)?;
        let given = TableId(reader.u32("table of a context")?);
        let key_hash = reader.fixed_u64("key of a context")?;
        let decode = if is_packed { packing::unpack } else { CounterSet::decode };
        let seen = DotSet::decode_with(&mut reader, version, decode)?;
        let signed = &token[..reader.position()];
        let given_mac = reader.take(MAC_BYTES, "authentication code of a context")?;
        reader.finish()?;
        if given != scope.table {
            return Err(TokenError::OtherTable { given, asked: scope.table });
        }
        if key_hash != xxh3_64(scope.key) {
            return Err(TokenError::OtherKey);
        }
        if !key.verifies(given_mac, |key| mac(key, scope, signed)) {
            return Err(TokenError::Forged);
        }
        Ok(Context::from(seen).after(prerequisite))
    }

    /// The length of a token without packing. Limits count this, because a write stores its context
    /// unpacked. A token that misstates it does not open.
    #[doc(hidden)]
    #[must_use]
    pub fn unpacked_len(token: &[u8]) -> usize {
        let sealed = Self::split_version(token).map_or(token, |(_, sealed)| sealed);
        let stated = read_unpacked_len(sealed, &mut Reader::new(sealed)).ok().flatten();
        token.len() + stated.map_or(0, |len| (len as usize).saturating_sub(sealed.len()))
    }

    /// Prefixes the version of the key that the reader saw, for compare-and-set. The version is
    /// only a condition, like an ETag, and so is not authenticated. [`Self::open`] ignores it.
    #[must_use]
    pub fn with_version(self, version: u64) -> Self {
        Self([&[VERSIONED][..], &version.to_be_bytes(), &self.0].concat())
    }

    /// The key version of a token from [`Self::with_version`], and the rest of the token.
    #[must_use]
    pub fn split_version(token: &[u8]) -> Option<(u64, &[u8])> {
        let (version, sealed) = token.strip_prefix(&[VERSIONED])?.split_first_chunk()?;
        Some((u64::from_be_bytes(*version), sealed))
    }

    /// The token's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The token's bytes, owned.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// Reads the prefix of a packed token; `None` for a plain one. `reader` is at the start of `sealed`.
fn read_unpacked_len(sealed: &[u8], reader: &mut Reader<'_>) -> Result<Option<u32>, DecodeError> {
    const WHAT: &str = "length of a packed context";
    if sealed.first() != Some(&PACKED) {
        return Ok(None);
    }
    reader.u8(WHAT)?;
    reader.u32(WHAT).map(Some)
}

/// The whole key goes into the code, not only its hash, so that a key with the same 64-bit hash
/// does not open another key's token.
fn mac(key: &TokenKey, scope: TokenScope<'_>, signed: &[u8]) -> [u8; MAC_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(&key.context);
    hasher.update(&(signed.len() as u64).to_be_bytes());
    hasher.update(signed);
    hasher.update(scope.key);
    let mut mac = [0; MAC_BYTES];
    mac.copy_from_slice(&hasher.finalize().as_bytes()[..MAC_BYTES]);
    mac
}

/// Compares without an early exit, so that the time taken does not tell where they differ.
fn same(a: &[u8; MAC_BYTES], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |acc, (x, y)| acc | (x ^ y)) == 0
}
