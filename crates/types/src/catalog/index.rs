//! Definitions of secondary indexes. Each is the table setting `index.NAME`, whose value is a field.

use super::TableSettings;

const MAX_NAME_BYTES: usize = 48;
const MAX_FIELD_BYTES: usize = 256;

impl TableSettings {
    /// What the name of a setting that defines an index starts with.
    pub const INDEX_PREFIX: &'static str = "index.";

    /// The names and fields of the table's indexes.
    pub fn indexes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values().iter().filter_map(|(name, field)| {
            Some((name.strip_prefix(Self::INDEX_PREFIX)?, field.as_str()))
        })
    }

    /// The field of an index.
    #[must_use]
    pub fn indexed_field(&self, index: &str) -> Option<&str> {
        self.indexes().find(|(name, _)| *name == index).map(|(_, field)| field)
    }
}

pub(super) fn check(name: &str, field: Option<&str>) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!("an index name has 1 to {MAX_NAME_BYTES} letters, digits, `_` or `-`"));
    }
    let is_invalid = |field: &str| {
        field.len() > MAX_FIELD_BYTES
            || field.contains(char::is_control)
            || field.split('.').any(str::is_empty)
    };
    if field.is_some_and(is_invalid) {
        return Err(format!(
            "a field is a path such as `email` or `address.city`, of at most {MAX_FIELD_BYTES} bytes"
        ));
    }
    Ok(())
}
