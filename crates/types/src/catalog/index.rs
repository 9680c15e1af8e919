//! Definitions of secondary indexes. Each is the table setting `index.NAME`, whose value is a field.

use super::TableSettings;

const MAX_NAME_BYTES: usize = 48;
const MAX_FIELD_BYTES: usize = 256;
const MAX_COLUMNS: usize = 4;

/// What an index takes from each value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexDefinition {
    /// In the order in which they sort.
    pub columns: Vec<IndexColumn>,
    /// False for a plain path, in which only dots have a meaning.
    pub is_expression: bool,
}

/// One field of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexColumn {
    /// The names of members. `None` stands for each element of an array.
    pub path: Vec<Option<String>>,
    /// Whether the highest value comes first.
    pub is_descending: bool,
}

impl IndexDefinition {
    /// Parses a path or an expression. The latter starts with a dot, which no path does.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > MAX_FIELD_BYTES || text.contains(char::is_control) {
            return None;
        }
        if !text.starts_with('.') {
            let names = text.split('.').map(|it| (!it.is_empty()).then(|| Some(it.to_owned())));
            let column = IndexColumn { path: names.collect::<Option<_>>()?, is_descending: false };
            return Some(Self { columns: vec![column], is_expression: false });
        }
        let columns: Vec<_> = text.split(',').map(IndexColumn::parse).collect::<Option<_>>()?;
        // Two arrays would need an entry for every pair of their elements.
        let arrays = columns.iter().filter(|it| it.has_elements()).count();
        (columns.len() <= MAX_COLUMNS && arrays <= 1)
            .then_some(Self { columns, is_expression: true })
    }
}

impl IndexColumn {
    /// Whether its path passes through an array.
    #[must_use]
    pub fn has_elements(&self) -> bool {
        self.path.contains(&None)
    }

    fn parse(text: &str) -> Option<Self> {
        let (steps, is_descending) = match Vec::from_iter(text.split_whitespace())[..] {
            [steps] | [steps, "asc"] => (steps, false),
            [steps, "desc"] => (steps, true),
            _ => return None,
        };
        let mut path = Vec::new();
        for step in steps.strip_prefix('.')?.split('.') {
            let name = step.trim_end_matches("[]");
            if step.is_empty() || name.contains(['[', ']']) {
                return None;
            }
            path.extend((!name.is_empty()).then(|| Some(name.to_owned())));
            path.extend(step.matches("[]").map(|_| None));
        }
        Some(Self { path, is_descending })
    }
}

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
    if field.is_some_and(|it| IndexDefinition::parse(it).is_none()) {
        return Err(format!(
            "a field is a path such as `email` or `address.city`, of at most {MAX_FIELD_BYTES} bytes; \
             an expression such as `.tags[], .price desc` has up to {MAX_COLUMNS} paths, of which one \
             may have `[]`"
        ));
    }
    Ok(())
}
