//! Earlier names of sections, keys and values, which every layer still accepts.

/// `(alias, standard name)` of a whole section or of one key.
pub(crate) const NAMES: [(&str, &str); 5] = [
    ("doors", "listen"),
    ("links", "internode"),
    ("forgetting", "gc"),
    ("cluster.shape", "cluster.topology"),
    ("node.joins", "node.join_as"),
];

/// `(key, alias, standard value)`.
pub(crate) const VALUES: [(&str, &str, &str); 1] =
    [("listen.resp_transactions", "one-step", "strict")];

/// Returns the standard name of `section.key`, if that path is an alias.
pub(crate) fn resolve(path: &str) -> Option<String> {
    NAMES.iter().find_map(|(alias, standard)| rename(path, alias, standard))
}

/// Returns the alias of a standard `section.key`, if it has one.
#[must_use]
pub fn key_alias(path: &str) -> Option<String> {
    NAMES.iter().find_map(|(alias, standard)| rename(path, standard, alias))
}

/// Returns the standard spelling of a value of the key `path`.
pub(crate) fn value<'a>(path: &str, word: &'a str) -> &'a str {
    VALUES
        .iter()
        .find(|(key, alias, _)| *key == path && alias.eq_ignore_ascii_case(word))
        .map_or(word, |(_, _, standard)| standard)
}

fn rename(path: &str, from: &str, to: &str) -> Option<String> {
    let rest = path.strip_prefix(from)?;
    (rest.is_empty() || rest.starts_with('.')).then(|| format!("{to}{rest}"))
}
