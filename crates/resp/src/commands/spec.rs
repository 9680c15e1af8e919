//! The description of a command in the table, and the checks that follow from it.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use hashbrown::HashTable;
use meridian_auth::{Level, Permission};
use meridian_front::Front;
use meridian_front::access::{Audit, permissions};
use xxhash_rust::xxh3::xxh3_64;

use super::prelude::*;
use super::shared::Shared;
use super::table::{COMMANDS, UNSUPPORTED};
use crate::codec::args::MAX_QUOTED;

type Parse = fn(&mut Ctx<'_>, Args<'_>) -> Parsed;

/// The right that a command needs. `Front` also checks each request that it makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// The command may come before the login.
    Nothing,
    AnyUser,
    Monitor,
    /// A level on the selected table.
    Table(Level),
    /// A level on the pub/sub channels.
    PubSub(Level),
    ClusterAdmin,
}

/// Where a command may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only by itself: it changes the connection or a whole table, which could not be undone.
    Alone,
    /// By itself and in `MULTI`.
    Multi,
    /// Also in scripts.
    Anywhere,
    /// At once, even after `MULTI`, because it controls or ends the block.
    Immediate,
}

/// The flags that `COMMAND` shows, and the default right and scope that go with them.
pub(crate) struct Class(pub(crate) &'static [&'static str], pub(crate) Right, pub(crate) Scope);

pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The number of arguments, with the name. A negative one is a minimum.
    pub(crate) arity: i8,
    pub(crate) flags: &'static [&'static str],
    /// The first key, the last one (negative: from the end), and the step between two.
    pub(crate) keys: (i8, i8, i8),
    pub(crate) group: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) scope: Scope,
    right: Right,
    subcommands: &'static [Subcommand],
    /// Called if no subcommand matches.
    parse: Parse,
}

pub(crate) struct Subcommand {
    name: &'static str,
    /// The number of arguments, with both names.
    arity: RangeInclusive<usize>,
    /// Replaces the command's right.
    right: Option<Right>,
    parse: Parse,
}

pub(crate) const fn row(
    name: &'static str,
    arity: i8,
    Class(flags, right, scope): Class,
    keys: (i8, i8, i8),
    group: &'static str,
    summary: &'static str,
    parse: Parse,
) -> Command {
    Command { name, arity, flags, keys, group, summary, scope, right, subcommands: &[], parse }
}

pub(crate) const fn sub(
    name: &'static str,
    arity: RangeInclusive<usize>,
    parse: Parse,
) -> Subcommand {
    Subcommand { name, arity, right: None, parse }
}

impl Subcommand {
    pub(crate) const fn needs(self, right: Right) -> Self {
        Self { right: Some(right), ..self }
    }
}

impl Command {
    pub(crate) const fn needs(self, right: Right) -> Self {
        Self { right, ..self }
    }

    pub(crate) const fn runs(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    pub(crate) const fn with(self, subcommands: &'static [Subcommand]) -> Self {
        Self { subcommands, ..self }
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.keys.0 != 0 || self.counts_keys()
    }

    /// Whether it has a `numkeys` argument.
    pub(crate) fn counts_keys(&self) -> bool {
        self.flags.contains(&"movablekeys")
    }

    /// Whether it reads or writes keys.
    pub(crate) fn is_data(&self) -> bool {
        self.scope == Scope::Anywhere && self.has_keys() && self.group != "pubsub"
    }

    pub(crate) fn writes_keys(&self) -> bool {
        self.is_data() && self.flags.contains(&"write")
    }
}

/// The rows of the table that apply to one call.
#[derive(Clone, Copy)]
pub(crate) struct Spec {
    pub(crate) command: &'static Command,
    subcommand: Option<&'static Subcommand>,
}

impl Spec {
    pub(crate) fn find(args: Args<'_>) -> Result<Self> {
        Ok(Self::of(find_command(args.get(0)).ok_or_else(|| unknown_command(args))?, args))
    }

    /// As [`Self::find`], for a call whose command is known.
    pub(crate) fn of(command: &'static Command, args: Args<'_>) -> Self {
        Self { command, subcommand: command.subcommands.iter().find(|it| args.is(1, it.name)) }
    }

    pub(crate) fn check_arity(self, args: Args<'_>) -> Result<()> {
        let Command { name, arity, .. } = *self.command;
        let least = usize::from(arity.unsigned_abs());
        match self.subcommand {
            Some(it) if !it.arity.contains(&args.len()) => {
                Err(CommandError::Arity(format!("{name}|{}", it.name)))
            }
            _ if args.len() < least || arity > 0 && args.len() > least => Err(args.wrong_arity()),
            _ => Ok(()),
        }
    }

    /// Parses a call whose arity has been checked.
    pub(crate) fn parse(self, cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
        self.subcommand.map_or(self.command.parse, |it| it.parse)(cx, args)
    }

    pub(crate) fn right(self) -> Right {
        self.subcommand.and_then(|it| it.right).unwrap_or(self.command.right)
    }

    pub(crate) fn permission<'a>(self, shared: &'a Shared, table: &'a TableName) -> Permission<'a> {
        match self.right() {
            Right::Nothing | Right::AnyUser => Permission::Login,
            Right::Monitor => Permission::Monitor,
            Right::Table(level) => Permission::Access(level, table.into()),
            Right::PubSub(level) => shared.channel_permission(level),
            Right::ClusterAdmin => Permission::CLUSTER_ADMIN,
        }
    }

    /// Refuses a command that the connection may not run now.
    pub(crate) fn authorize(
        self,
        front: &Front,
        shared: &Shared,
        session: &Session,
        args: Args<'_>,
    ) -> Result<()> {
        let Some(principal) = &session.principal else {
            return if self.right() == Right::Nothing { Ok(()) } else { Err(CommandError::NoAuth) };
        };
        // The only admin action that makes no request, so that `Front` cannot audit it.
        let kills =
            self.subcommand.is_some_and(|it| (self.command.name, it.name) == ("client", "kill"));
        if !principal.is_restricted() && !kills {
            return Ok(());
        }
        let permission = self.permission(shared, &session.table);
        let checked = front.authorize(principal, permission);
        if kills || checked.is_err() && permissions::is_admin(permission) {
            let words: Vec<_> = (1..args.len().min(8)).map(|n| args.quoted(n)).collect();
            Audit::new(principal, None, &self.command.name.to_uppercase(), words.join(" "))
                .finish(checked.as_ref().err());
        }
        Ok(checked?)
    }
}

/// A name in lower case, padded with zeros. No command's name is longer.
type PaddedName = [u8; 16];

fn padded(name: &[u8]) -> Option<PaddedName> {
    let mut padded = PaddedName::default();
    padded.get_mut(..name.len())?.copy_from_slice(name);
    padded.make_ascii_lowercase();
    Some(padded)
}

/// The command with this name, in any case.
pub(crate) fn find_command(name: &[u8]) -> Option<&'static Command> {
    static BY_NAME: LazyLock<HashTable<(PaddedName, &Command)>> = LazyLock::new(|| {
        let mut table = HashTable::new();
        for entry in COMMANDS.iter().filter_map(|it| Some((padded(it.name.as_bytes())?, it))) {
            table.insert_unique(xxh3_64(&entry.0), entry, |(name, _)| xxh3_64(name));
        }
        table
    });
    let wanted = padded(name)?;
    let &(_, command) = BY_NAME.find(xxh3_64(&wanted), |(name, _)| *name == wanted)?;
    // The padding hides trailing zero bytes.
    (command.name.len() == name.len()).then_some(command)
}

pub(crate) fn unknown_command(args: Args<'_>) -> CommandError {
    let name = args.quoted(0);
    if let Some((_, why)) =
        UNSUPPORTED.iter().find(|(names, _)| names.split(' ').any(|it| args.is(0, it)))
    {
        return refused(format!("{} is not supported: {why}", name.to_uppercase()));
    }
    let mut quoted = String::new();
    for n in 1..args.len() {
        if quoted.len() >= MAX_QUOTED {
            break;
        }
        quoted.push_str(&format!("'{}' ", args.quoted(n)));
    }
    CommandError::Unknown { name, args: quoted }
}

pub(crate) fn unknown_subcommand(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Err(refused(format!(
        "unknown subcommand '{}'. Try {} HELP.",
        args.quoted(1),
        args.text(0).to_uppercase()
    )))
}
