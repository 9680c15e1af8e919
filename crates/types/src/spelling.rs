//! The accepted spellings of option values.

/// Whether `text` is the option value `name`, in either case and with hyphens or underscores.
#[must_use]
pub fn is_spelling_of(name: &str, text: &str) -> bool {
    let fold = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    name.bytes().map(fold).eq(text.bytes().map(fold))
}

/// Deserializes types with `FromStr`, so that files and requests accept what the CLI does.
macro_rules! deserialize_from_str {
    ($($name:ty),+) => {$(
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(from)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    )+};
}

pub(crate) use deserialize_from_str;
