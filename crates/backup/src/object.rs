//! Objects: zstd frames that are named by their BLAKE3 hash.

use std::fmt;
use std::io::{self, Read, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Repository;
use crate::error::Result;
use crate::job::compute;

pub(crate) const OBJECTS: &str = "objects";

const LEVEL: i32 = 3;

/// 32 MiB: a patch can refer to all of the largest chunk.
const PATCH_WINDOW_LOG: u32 = 25;

/// The most memory that a stated length reserves before the bytes have been decompressed.
const MAX_RESERVED: u64 = 16 << 20;

/// A BLAKE3 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Digest([u8; 32]);

impl Digest {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).into())
    }

    /// The file of the object with this hash.
    pub(crate) fn file(self) -> String {
        format!("{OBJECTS}/{:02x}/{self}", self.0[0])
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        blake3::Hash::from(self.0).fmt(f)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = blake3::HexError;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        blake3::Hash::from_hex(text).map(|hash| Self(hash.into()))
    }
}

/// A reference to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    /// The hash of the file.
    pub(crate) hash: Digest,
    /// The size of the file.
    pub(crate) size: u64,
    /// The size of its content.
    pub(crate) length: u64,
}

/// An object that has not been written yet.
pub(crate) struct Packed {
    pub(crate) object: Object,
    frame: Bytes,
}

fn compress(content: &[u8], base: &[u8]) -> io::Result<Vec<u8>> {
    if base.is_empty() {
        return zstd::bulk::compress(content, LEVEL);
    }
    let mut encoder = zstd::Encoder::with_ref_prefix(Vec::new(), LEVEL, base)?;
    encoder.set_pledged_src_size(Some(content.len() as u64))?;
    encoder.window_log(PATCH_WINDOW_LOG)?;
    encoder.long_distance_matching(true)?;
    encoder.write_all(content)?;
    encoder.finish()
}

fn unpack(object: Object, frame: &[u8], base: &[u8]) -> io::Result<Bytes> {
    if Digest::of(frame) != object.hash {
        return Err(io::Error::other("its BLAKE3 hash does not match"));
    }
    let mut content = Vec::with_capacity(object.length.min(MAX_RESERVED).try_into().unwrap_or(0));
    let decoder = zstd::Decoder::with_ref_prefix(frame, base)?;
    decoder.take(object.length.saturating_add(1)).read_to_end(&mut content)?;
    if content.len() as u64 != object.length {
        return Err(io::Error::other("its content has the wrong length"));
    }
    Ok(content.into())
}

impl Repository {
    /// Compresses `content`, as a patch of `base` unless that is empty.
    pub(crate) async fn pack(&self, content: Bytes, base: Bytes) -> Result<Packed> {
        let packed = compute(move || {
            let frame = Bytes::from(compress(&content, &base)?);
            let (size, length) = (frame.len() as u64, content.len() as u64);
            Ok(Packed { object: Object { hash: Digest::of(&frame), size, length }, frame })
        });
        let failed = |why: io::Error| crate::BackupError::Refused(format!("zstd failed: {why}"));
        packed.await?.map_err(failed)
    }

    /// Writes an object. It replaces a file of that name, which may be damaged.
    pub(crate) async fn write_packed(&self, packed: Packed) -> Result<Object> {
        self.write(&packed.object.hash.file(), packed.frame).await?;
        Ok(packed.object)
    }

    pub(crate) async fn write_object(&self, content: Bytes) -> Result<Object> {
        self.write_packed(self.pack(content, Bytes::new()).await?).await
    }

    /// Reads and checks an object, and applies the patches that follow it.
    pub(crate) async fn read_objects(&self, chain: &[Object]) -> Result<Bytes> {
        let mut content = Bytes::new();
        for &object in chain {
            let file = object.hash.file();
            let frame = self.read(&file, object.size).await?;
            let frame = frame.ok_or_else(|| self.damaged(&file, "is missing"))?;
            let unpacked = compute(move || unpack(object, &frame, &content)).await?;
            content = unpacked.map_err(|why| self.damaged(&file, format!("is damaged: {why}")))?;
        }
        Ok(content)
    }

    /// Whether the files exist and have the right sizes.
    pub(crate) async fn has_objects(&self, objects: &[Object]) -> Result<bool> {
        for object in objects {
            if self.size_of(&object.hash.file()).await? != Some(object.size) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
