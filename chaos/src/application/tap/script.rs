//! Reads from the source of a Lua script which keys it can write. Every doubt means any key.

use std::collections::BTreeMap;

use super::resp_commands::{Class, changes_nothing, may_apply_again};

/// The most scripts that are remembered. A further one may write any key.
const MAX_SCRIPTS: usize = 10_000;

/// What a script can write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Nothing,
    DeclaredKeys,
    AnyKey,
}

/// What the source of a script shows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Script {
    pub(super) reach: Reach,
    /// Whether it names a command whose second run changes the key again.
    pub(super) may_apply_again: bool,
}

/// The scripts that the application has sent, by their SHA-1.
#[derive(Debug, Default)]
pub(crate) struct Scripts(BTreeMap<Vec<u8>, Script>);

impl Scripts {
    pub(super) fn load(&mut self, source: &[u8]) -> Script {
        let name = sha1_smol::Sha1::from(source).digest().to_string().into_bytes();
        match self.0.len() < MAX_SCRIPTS {
            true => *self.0.entry(name).or_insert_with(|| read(source)),
            false => read(source),
        }
    }

    pub(super) fn named(&self, name: &[u8]) -> Script {
        let unknown = Script { reach: Reach::AnyKey, may_apply_again: true };
        self.0.get(&name.to_ascii_lowercase()).copied().unwrap_or(unknown)
    }
}

fn read(source: &[u8]) -> Script {
    let source = String::from_utf8_lossy(source);
    let tokens = tokens(&source);
    let uses = tokens.iter().enumerate().map(|(at, token)| match (*token, &tokens[at + 1..]) {
        ("redis", [".", "call" | "pcall", "(", command, arguments @ ..]) => {
            call(command, arguments, &tokens)
        }
        ("redis", [".", name, ..]) if !name.ends_with("call") => Reach::Nothing,
        ("redis" | "loadstring" | "_G", _) => Reach::AnyKey,
        _ => Reach::Nothing,
    });
    let reach = uses.max().unwrap_or(Reach::Nothing);
    let is_named = |it: &&str| may_apply_again(&it.trim_matches(['"', '\'']).to_ascii_uppercase());
    Script { reach, may_apply_again: reach == Reach::AnyKey || tokens.iter().any(is_named) }
}

fn call(command: &str, arguments: &[&str], script: &[&str]) -> Reach {
    let (true, [",", ..] | [")", ..]) = (command.starts_with(['"', '\'']), arguments) else {
        return Reach::AnyKey;
    };
    let command = command.trim_matches(['"', '\'']).to_ascii_uppercase();
    let end = match arguments {
        _ if changes_nothing(&command) => return Reach::Nothing,
        [",", "KEYS", "[", _, "]", end, ..] => end,
        [",", name, end, ..] if is_declared_key(name, script) => end,
        _ => return Reach::AnyKey,
    };
    let has_more_keys = Class::SeveralKeys.has(&command) || Class::Moves.has(&command);
    if *end == ")" || *end == "," && !has_more_keys { Reach::DeclaredKeys } else { Reach::AnyKey }
}

/// Whether a name is only ever bound to an element of `KEYS` and passed as a key.
fn is_declared_key(name: &str, script: &[&str]) -> bool {
    let mut uses = (0..script.len()).filter(|at| script[*at] == name).map(|at| script.split_at(at));
    let is_binding = |(before, from): (&[&str], &[&str])| {
        before.last() == Some(&"local")
            && matches!(from, [_, "=", "KEYS", "[", _, "]", next, ..] if ![".", ":", "and"].contains(next))
    };
    let is_passed = |before: &[&str]| matches!(before, [.., "call" | "pcall", "(", _, ","]);
    uses.next().is_some_and(is_binding) && uses.all(|it| is_binding(it) || is_passed(it.0))
}

/// Words, quoted strings and single signs, without the comments.
fn tokens(mut rest: &str) -> Vec<&str> {
    let (mut tokens, is_word) = (Vec::new(), |it: char| it.is_alphanumeric() || it == '_');
    while let Some(first) = rest.chars().next() {
        let through = |end: &str| rest.find(end).map(|at| at + end.len());
        let length = match first {
            '-' if rest.starts_with("--[[") => through("]]"),
            '-' if rest.starts_with("--") => through("\n"),
            '[' if rest.starts_with("[[") => through("]]"),
            '"' | '\'' => {
                let mut is_escaped = true;
                let closes = |it: char| {
                    let was_escaped = is_escaped;
                    is_escaped = it == '\\' && !was_escaped;
                    it == first && !was_escaped
                };
                rest.find(closes).map(|at| at + 1)
            }
            _ if is_word(first) => rest.find(|it| !is_word(it)),
            _ => Some(first.len_utf8()),
        };
        let token;
        (token, rest) = rest.split_at(length.unwrap_or(rest.len()));
        tokens.extend((!first.is_whitespace() && !token.starts_with("--")).then_some(token));
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_writes_any_key_unless_its_source_shows_otherwise() {
        let cases = [
            ("return redis.call('get', 'a') -- redis.call('DEL', 'a')", Reach::Nothing),
            ("return redis.error_reply('redis \\' redis')", Reach::Nothing),
            (
                "if redis.call('GET', KEYS[1]) then redis.call('DEL', KEYS[1]) end",
                Reach::DeclaredKeys,
            ),
            ("local k = KEYS[1]\nredis.pcall(\"INCRBY\", k, 2)", Reach::DeclaredKeys),
            ("local k = KEYS[1] .. 'x' redis.call('INCR', k)", Reach::AnyKey),
            ("local k = KEYS[1] k = 'x' redis.call('INCR', k)", Reach::AnyKey),
            ("redis.call('SET', KEYS[1] .. 'x', 1)", Reach::AnyKey),
            ("redis.call('DEL', KEYS[1], 'lock')", Reach::AnyKey),
            ("redis.call('SET', 'lock', 1)", Reach::AnyKey),
            ("redis.call(ARGV[1], KEYS[1])", Reach::AnyKey),
            ("local call = redis.call call('SET', 'lock', 1)", Reach::AnyKey),
        ];
        for (source, expected) in cases {
            assert_eq!(read(source.as_bytes()).reach, expected, "{source}");
        }
    }
}
