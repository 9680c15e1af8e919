//! Accepts option values in either case, and with hyphens or underscores.

use std::any::TypeId;
use std::ffi::OsStr;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command};
use meridian_types::spelling::is_spelling_of;

/// Ignores the case of all enum values. clap would return a listed string as the user typed it,
/// so those use [`OneOf`].
pub(super) fn ignoring_case(command: Command) -> Command {
    let relax = |arg: Arg| {
        let parser = arg.get_value_parser();
        let is_enum =
            parser.possible_values().is_some() && parser.type_id() != TypeId::of::<String>();
        if is_enum && arg.get_action().takes_values() { arg.ignore_case(true) } else { arg }
    };
    command.mut_args(relax).mut_subcommands(ignoring_case)
}

/// Parses any spelling of a listed value, and returns the listed one.
#[derive(Clone)]
pub(super) struct OneOf(pub(super) &'static [&'static str]);

impl TypedValueParser for OneOf {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let listed = self.0.iter().find(|name| is_spelling_of(name, &value.to_string_lossy()));
        let value = listed.map_or(value, OsStr::new);
        PossibleValuesParser::new(self.0).parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().map(PossibleValue::new)))
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::super::Cli;

    #[test]
    fn other_spellings_parse_like_the_listed_ones() {
        let parse = |line: &str| {
            let matches =
                super::ignoring_case(Cli::command()).try_get_matches_from(line.split(' '));
            format!("{:?}", Cli::from_arg_matches(&matches.unwrap()).unwrap())
        };
        for (command, listed, other) in [
            ("table create a.b --compaction", "size_tiered", "Size-Tiered"),
            ("table create a.b --compression", "zstd", "ZSTD"),
            ("table create a.b --policy", "lww", "LWW"),
            ("table create a.b --policy", "merge:max", "MERGE:max"),
            ("table alter a.b --ttl", "never", "Never"),
            ("export a.b --replicas", "local-quorum", "LOCAL_QUORUM"),
            ("bench --protocol", "grpc", "gRPC"),
        ] {
            let with = |value| parse(&format!("meridian {command} {value}"));
            assert_eq!(with(listed), with(other));
        }
    }
}
