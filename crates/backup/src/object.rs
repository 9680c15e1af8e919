//! Objects: zstd frames that are named by their BLAKE3 hash, and files that carry their hash.

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use meridian_wire::records::FORMAT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::encryption::key_id_of;
use crate::error::Result;
use crate::job::compute;
use crate::{BackupError, Key, Repository};

pub(crate) const OBJECTS: &str = "objects";

const LEVEL: i32 = 3;

/// The start of the first line of a file that carries its hash.
const MAGIC: &str = "meridian-backup";

/// Far more than the manifest of the most tables that a cluster can have.
const MAX_CHECKED_BYTES: u64 = 256 << 20;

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

pub(crate) fn compress(content: &[u8]) -> Result<Vec<u8>> {
    zstd::bulk::compress(content, LEVEL)
        .map_err(|why| BackupError::Refused(format!("zstd failed: {why}")))
}

/// `base` is the content that a patch of format 1 refers to.
pub(crate) fn decompress(frame: &[u8], base: &[u8], length: u64) -> io::Result<Bytes> {
    let mut content = Vec::with_capacity(length.min(MAX_RESERVED).try_into().unwrap_or(0));
    if base.is_empty() && length <= MAX_RESERVED {
        // A streaming decoder would allocate a window, and copy every byte out of it.
        zstd::bulk::Decompressor::new()?.decompress_to_buffer(frame, &mut content)?;
    } else {
        let decoder = zstd::Decoder::with_ref_prefix(frame, base)?;
        decoder.take(length.saturating_add(1)).read_to_end(&mut content)?;
    }
    if content.len() as u64 != length {
        return Err(io::Error::other("its content has the wrong length"));
    }
    Ok(content.into())
}

fn encrypt(key: Option<&Key>, content: Vec<u8>) -> Result<Bytes> {
    let Some(key) = key else { return Ok(content.into()) };
    key.encrypt(&content).ok_or_else(|| BackupError::Refused("cannot encrypt a file".to_owned()))
}

fn decrypt(key: Option<&Key>, file: Bytes) -> io::Result<Bytes> {
    let Some(key) = key else { return Ok(file) };
    key.decrypt(&file).ok_or_else(|| io::Error::other("it cannot be decrypted"))
}

fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The body of a file that carries its hash, or what is wrong with it. An editor or a copy in text
/// mode may have changed the white space around the body, which the hash proves harmless.
fn checked_body(file: &Bytes) -> std::result::Result<Bytes, &'static str> {
    let mut lines = without_bom(file).splitn(2, |byte| matches!(byte, b'\n' | b'\r'));
    let header = str::from_utf8(lines.next().unwrap_or_default()).unwrap_or_default();
    let body = file.slice_ref(lines.next().unwrap_or_default());
    let is_known = |version: &str| version.parse().is_ok_and(|it| (1..=FORMAT).contains(&it));
    let hash = match header.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [MAGIC, version, ref hash @ ..] if is_known(version) => hash.concat(),
        [MAGIC, _, ..] => return Err("has a format version that this program cannot read"),
        _ if file.is_empty() => return Err("is damaged: it is empty"),
        _ => return Err("is damaged: it lacks the header"),
    };
    let trimmed = ["\n", ""].into_iter().map(|end| [body.trim_ascii(), end.as_bytes()].concat());
    let mut bodies = std::iter::once(body.clone()).chain(trimmed.map(Bytes::from));
    bodies
        .find(|body| Digest::of(body).to_string() == hash)
        .ok_or("is damaged: its BLAKE3 hash does not match")
}

impl Repository {
    /// Writes a file whose first line has the format version and the hash of the rest.
    pub(crate) async fn write_checked(&self, file: &str, body: &[u8]) -> Result<()> {
        let header = format!("{MAGIC} {FORMAT} {}\n", Digest::of(body));
        self.write(file, encrypt(self.key(), [header.as_bytes(), body].concat())?).await
    }

    /// Reverses [`Self::write_checked`]. A wrong key is not damage, which commands would pass over.
    pub(crate) async fn read_checked(&self, file: &str) -> Result<Option<Bytes>> {
        let Some(bytes) = self.read(file, MAX_CHECKED_BYTES).await? else { return Ok(None) };
        let refuse =
            |why: String| Err(BackupError::Refused(format!("{} {why}", self.describe(file))));
        let decrypted = decrypt(self.key(), bytes.clone());
        match (key_id_of(&bytes), self.key().map(Key::id)) {
            (Some(id), None) => {
                return refuse(format!("is encrypted with the key {id}; pass --key-file"));
            }
            (Some(id), Some(own)) if id != own && decrypted.is_err() => {
                return refuse(format!(
                    "is encrypted with the key {id}, but the key file holds {own}"
                ));
            }
            (None, Some(_)) if without_bom(&bytes).starts_with(MAGIC.as_bytes()) => {
                return refuse(
                    "is not encrypted; omit --key-file, or use another location".to_owned(),
                );
            }
            _ => {}
        }
        let bytes = decrypted.map_err(|why| self.damaged(file, format!("is damaged: {why}")))?;
        checked_body(&bytes).map(Some).map_err(|why| self.damaged(file, why))
    }

    /// Writes an object. It replaces a file of that name, which may be damaged.
    pub(crate) async fn write_object(&self, content: Bytes) -> Result<Object> {
        let (key, length) = (self.key().cloned(), content.len() as u64);
        let pack = move || {
            encrypt(key.as_ref(), compress(&content)?).map(|file| (Digest::of(&file), file))
        };
        let (hash, file) = compute(pack).await??;
        let object = Object { hash, size: file.len() as u64, length };
        match &self.scratch {
            Some(scratch) => drop(scratch.lock().insert(hash, file)),
            None => self.write(&hash.file(), file).await?,
        }
        Ok(object)
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(&self, object: Object) -> Result<T> {
        let invalid = |why| self.damaged(&object.hash.file(), format!("cannot be read: {why}"));
        serde_json::from_slice(&self.read_objects(&[object]).await?).map_err(invalid)
    }

    /// Reads and checks an object, and applies the patches that follow it.
    pub(crate) async fn read_objects(&self, chain: &[Object]) -> Result<Bytes> {
        let mut content = Bytes::new();
        for &object in chain {
            let key = self.key().cloned();
            let unpack =
                move |file| decompress(&decrypt(key.as_ref(), file)?, &content, object.length);
            content = self.read_object(object, unpack).await?;
        }
        Ok(content)
    }

    /// Checks that the files hold the bytes that were written, without unpacking them.
    pub(crate) async fn check_objects(&self, objects: &[Object]) -> Result<()> {
        for &object in objects {
            self.read_object(object, Ok).await?;
        }
        Ok(())
    }

    /// Reads the file of an object, and unpacks it if its hash matches.
    async fn read_object(
        &self,
        object: Object,
        unpack: impl FnOnce(Bytes) -> io::Result<Bytes> + Send + 'static,
    ) -> Result<Bytes> {
        let file = object.hash.file();
        let kept = self.scratch.as_ref().and_then(|it| it.lock().get(&object.hash).cloned());
        let frame = if kept.is_some() { kept } else { self.read(&file, object.size).await? };
        let frame = frame.ok_or_else(|| self.damaged(&file, "is missing"))?;
        let open = move || match Digest::of(&frame) == object.hash {
            true => unpack(frame),
            false => Err(io::Error::other("its BLAKE3 hash does not match")),
        };
        compute(open).await?.map_err(|why| self.damaged(&file, format!("is damaged: {why}")))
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
