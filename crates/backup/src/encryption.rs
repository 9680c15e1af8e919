//! Encrypts whole files in the `aes128gcm` format of RFC 8188, as one record each.

use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, KeyType, Salt};

use crate::BackupError;
use crate::error::Result;
use crate::repository::storage_error;

const SALT_BYTES: usize = 16;
/// The salt and the record size precede the length of the key's id.
const ID_LENGTH_AT: usize = SALT_BYTES + size_of::<u32>();
const ID_PREFIX: &str = "meridian-";
const LAST_RECORD: u8 = 2;

/// The secret of an encrypted location.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.id())
    }
}

impl Key {
    /// Writes a random key to a new file that only its owner can read.
    ///
    /// # Errors
    /// The file exists or cannot be written.
    pub fn generate(path: &Path) -> Result<Self> {
        let write = || {
            let mut key = [0; 32];
            getrandom::fill(&mut key).map_err(|why| std::io::Error::other(why.to_string()))?;
            let mut file =
                std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
            writeln!(file, "{}", blake3::Hash::from(key))?;
            file.sync_all().map(|()| Self(key))
        };
        write().map_err(|why| storage_error("write", path.display().to_string(), why))
    }

    /// Reads a file with 64 hexadecimal digits.
    ///
    /// # Errors
    /// The file cannot be read or holds something else.
    pub fn read(path: &Path) -> Result<Self> {
        let (mut text, name) = (Vec::new(), path.display());
        let read =
            std::fs::File::open(path).and_then(|file| file.take(1 << 10).read_to_end(&mut text));
        read.map_err(|why| storage_error("read", name.to_string(), why))?;
        let key = blake3::Hash::from_hex(text.trim_ascii()).map(|key| Self(key.into()));
        key.map_err(|_invalid| {
            BackupError::Refused(format!(
                "{name} does not hold the 64 hexadecimal digits of `meridian backup keygen`"
            ))
        })
    }

    /// The public name of the key, which every encrypted file carries.
    #[must_use]
    pub fn id(&self) -> String {
        let hash = blake3::Hash::from(blake3::derive_key("meridian backup key id", &self.0));
        format!("{ID_PREFIX}{:.8}", hash.to_hex())
    }

    pub(crate) fn encrypt(&self, content: &[u8]) -> Option<Bytes> {
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt).ok()?;
        self.encrypt_with(&salt, &self.id(), content)
    }

    fn encrypt_with(&self, salt: &[u8], id: &str, content: &[u8]) -> Option<Bytes> {
        let (size, length) = (record_size(content.len())?, u8::try_from(id.len()).ok()?);
        let mut file =
            [salt, &size, &[length], id.as_bytes(), content, &[LAST_RECORD], &[0; MAX_TAG_LEN]]
                .concat();
        let (record, tag) =
            file[ID_LENGTH_AT + 1 + id.len()..].split_last_chunk_mut::<MAX_TAG_LEN>()?;
        let (key, nonce) = self.derive(salt)?;
        tag.copy_from_slice(
            key.seal_in_place_separate_tag(nonce, Aad::empty(), record).ok()?.as_ref(),
        );
        Some(file.into())
    }

    /// `None` if the file is damaged or has another key.
    pub(crate) fn decrypt(&self, file: &[u8]) -> Option<Bytes> {
        let mut record = split(file)?.1.to_vec();
        let (key, nonce) = self.derive(&file[..SALT_BYTES])?;
        let length = key
            .open_in_place(nonce, Aad::empty(), &mut record)
            .ok()?
            .strip_suffix(&[LAST_RECORD])?
            .len();
        record.truncate(length);
        (file[SALT_BYTES..ID_LENGTH_AT] == record_size(length)?).then(|| record.into())
    }

    /// Each file has its own salt, and thereby its own key.
    fn derive(&self, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let (secret, mut nonce) = (Salt::new(HKDF_SHA256, salt).extract(&self.0), [0; NONCE_LEN]);
        secret.expand(&[b"Content-Encoding: nonce\0"], NonceLength).ok()?.fill(&mut nonce).ok()?;
        let key = secret.expand(&[b"Content-Encoding: aes128gcm\0"], &AES_128_GCM).ok()?.into();
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key(nonce)))
    }
}

struct NonceLength;

impl KeyType for NonceLength {
    fn len(&self) -> usize {
        NONCE_LEN
    }
}

/// One more than the record has, because the format allows no size below 18.
fn record_size(content: usize) -> Option<[u8; 4]> {
    u32::try_from(content + MAX_TAG_LEN + 2).ok().map(u32::to_be_bytes)
}

/// The key's id and the record.
fn split(file: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = file.get(ID_LENGTH_AT..)?.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

/// The id of the key of a file, if it is encrypted.
pub(crate) fn key_id_of(file: &[u8]) -> Option<&str> {
    let id = str::from_utf8(split(file)?.0).ok()?;
    id.strip_prefix(ID_PREFIX)?.bytes().all(|digit| digit.is_ascii_hexdigit()).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_equals_that_of_another_implementation() {
        // Made with Python's http_ece.
        let expected = "AQEBAQEBAQEBAQEBAQEBAQAAABoCaWR8qXS7JME2onX3ERQNqqUcRn0oHxrnyS1p";
        let key = Key([7; 32]);
        let file = key.encrypt_with(&[1; SALT_BYTES], "id", b"a backup").unwrap();
        assert_eq!(meridian_wire::records::to_base64(&file), expected);
        assert_eq!(key.decrypt(&file).unwrap(), "a backup");
        assert_eq!(Key([8; 32]).decrypt(&file), None);
        assert!((0..file.len()).all(|length| key.decrypt(&file[..length]).is_none()));
        assert_ne!(key.encrypt(b"a backup"), key.encrypt(b"a backup"));
    }
}
