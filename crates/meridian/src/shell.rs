//! Commands that a message suggests. Pasted into a shell, they pass each value on unchanged.

use std::fmt::Display;

use crate::escape::is_control;

/// One word of a shell command, on one line.
pub(crate) fn quote(word: impl Display) -> String {
    let word = word.to_string();
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-+.,/:@".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        word
    } else if word.contains(is_control) {
        format!("$'{}'", word.as_bytes().escape_ascii())
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// An option of `meridian` with its value.
pub(crate) fn option(name: &'static str, value: impl Display) -> String {
    let value = value.to_string();
    format!("{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote(value))
}

/// A `meridian` command. Only the arguments and the options' values can be users' text.
pub(crate) fn command(
    subcommand: &'static str,
    arguments: &[&str],
    options: &[(&'static str, &str)],
) -> String {
    let mut words = vec![format!("meridian {subcommand}")];
    let options = options.iter().map(|(name, value)| option(name, value));
    let quoted = arguments.iter().map(quote);
    if arguments.iter().any(|it| it.starts_with('-')) {
        words.extend(options.chain(["--".to_owned()]).chain(quoted));
    } else {
        words.extend(quoted.chain(options));
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_word_back() {
        let mut words =
            ["", "$HOME", "{a,b}", "é\u{202e}", "\x1b1'\"\\n"].map(String::from).to_vec();
        words.extend(('\x01'..='\u{a0}').flat_map(|it| [it.to_string(), format!("a{it}b")]));
        let line = Vec::from_iter(words.iter().map(quote)).join(" ");
        assert!(!line.contains(is_control));
        let folder = tempfile::tempdir().unwrap();
        let mut bash = std::process::Command::new("bash");
        bash.current_dir(&folder).args(["-c", &format!(r"printf '%s\0' {line}")]);
        let printed = String::from_utf8(bash.output().unwrap().stdout).unwrap();
        assert_eq!(Vec::from_iter(printed.split_terminator('\0')), words);
    }

    #[test]
    fn a_leading_hyphen_does_not_make_an_option() {
        let get = |key| command("get", &["a.b", key], &[("--data", key)]);
        assert_eq!(get("x y"), "meridian get a.b 'x y' --data 'x y'");
        assert_eq!(get("-x"), "meridian get --data=-x -- a.b -x");
    }
}
