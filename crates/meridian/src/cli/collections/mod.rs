//! `counter`, `set`, `map`, `sorted-set` and `list`: the keys of typed tables.

mod list;
mod read;
mod small;
mod update;

use std::ops::Bound;

use bytes::Bytes;
use clap::{Args, Subcommand};
use meridian_client::{Kind, Operation, Selection, Span};
use meridian_service::{End, KeyPart, Step};
use meridian_types::TableName;

use super::connect::{ConnectArgs, LevelArgs, duration};
use super::output::{Failure, Output};
use super::session::SessionArgs;
pub(super) use list::{ListCommand, list};
pub(super) use read::{describe, preview, print_any};
pub(super) use small::{SmallType, small_type};

/// The arguments of a command on one key.
#[derive(Debug, Args)]
pub(super) struct OnKey<A: Args> {
    /// Name of a typed table, such as shop.stats.
    table: TableName,
    /// Row key.
    key: String,
    #[command(flatten)]
    args: A,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The arguments of an update.
#[derive(Debug, Args)]
pub(super) struct Update<A: Args> {
    #[command(flatten)]
    change: A,
    /// Set the time to live of the whole key, such as 500ms, 2s, 1m, 3h or 1d.
    #[arg(long, value_parser = duration)]
    ttl: Option<std::time::Duration>,
}

type OnUpdate<A> = OnKey<Update<A>>;

#[derive(Debug, Args)]
pub(super) struct InField {
    /// Use this field of a map instead of the key itself.
    #[arg(long)]
    field: Option<String>,
}

impl InField {
    fn name(&self) -> Option<Bytes> {
        self.field.as_deref().map(bytes)
    }

    fn step(&self, operation: Operation) -> Step {
        Step { field: self.name(), ..Step::new(operation) }
    }
}

#[derive(Debug, Args)]
pub(super) struct Amount {
    /// Integer or decimal number to add; it may be negative.
    #[arg(default_value = "1", allow_negative_numbers = true, value_parser = update::increment)]
    amount: Operation,
    #[command(flatten)]
    field: InField,
}

#[derive(Debug, Args)]
pub(super) struct Members {
    /// Members.
    #[arg(required = true, value_name = "MEMBER", allow_negative_numbers = true)]
    members: Vec<String>,
    #[command(flatten)]
    field: InField,
}

impl Members {
    fn steps(&self, operation: fn(Bytes) -> Operation) -> Vec<Step> {
        self.members.iter().map(|member| self.field.step(operation(bytes(member)))).collect()
    }
}

#[derive(Debug, Args)]
pub(super) struct Member {
    /// Member.
    #[arg(allow_negative_numbers = true)]
    member: String,
    #[command(flatten)]
    field: InField,
}

#[derive(Debug, Args)]
pub(super) struct Fields {
    /// Field names.
    #[arg(required = true, value_name = "FIELD")]
    fields: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct AnyFields {
    /// Field names. Default: all fields.
    #[arg(value_name = "FIELD")]
    fields: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct FieldValues {
    /// Fields, each followed by its value.
    #[arg(required = true, num_args = 2.., value_names = ["FIELD", "VALUE"])]
    #[arg(allow_negative_numbers = true)]
    pairs: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct FieldAmount {
    /// Field name.
    field: String,
    /// Integer or decimal number to add; it may be negative.
    #[arg(default_value = "1", allow_negative_numbers = true, value_parser = update::increment)]
    amount: Operation,
}

#[derive(Debug, Args)]
pub(super) struct Scores {
    /// Members, each followed by its score. Put `--` first if one starts with a hyphen, as `-inf` does.
    #[arg(required = true, num_args = 2.., value_names = ["MEMBER", "SCORE"])]
    #[arg(allow_negative_numbers = true)]
    pairs: Vec<String>,
    #[command(flatten)]
    field: InField,
}

#[derive(Debug, Args)]
pub(super) struct MemberAmount {
    /// Member.
    #[arg(allow_negative_numbers = true)]
    member: String,
    /// Number to add to the score; it may be negative.
    #[arg(default_value = "1", allow_negative_numbers = true, value_parser = update::score)]
    amount: f64,
    #[command(flatten)]
    field: InField,
}

#[derive(Debug, Args)]
pub(super) struct Range {
    /// Lowest score, inclusive.
    #[arg(long, value_name = "SCORE", allow_hyphen_values = true, value_parser = update::score)]
    min: Option<f64>,
    /// Highest score, inclusive.
    #[arg(long, value_name = "SCORE", allow_hyphen_values = true, value_parser = update::score)]
    max: Option<f64>,
    /// Start with the highest score.
    #[arg(long)]
    reverse: bool,
    /// Number of members to skip.
    #[arg(long, default_value_t = 0)]
    offset: u64,
    /// Maximum number of members. Default: all.
    #[arg(long)]
    limit: Option<u64>,
}

impl Range {
    fn selection(&self) -> Selection {
        let bound = |score: Option<f64>| score.map_or(Bound::Unbounded, Bound::Included);
        let span = match (self.min, self.max) {
            (None, None) => Span::All,
            (min, max) => Span::Scores(bound(min), bound(max)),
        };
        let count = self.limit.unwrap_or(u64::MAX);
        Selection { span, reversed: self.reverse, skip: self.offset, count }
    }
}

#[derive(Debug, Args)]
pub(super) struct Nothing {}

#[derive(Debug, Args)]
pub(super) struct PopCount {
    /// Maximum number of members.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    count: u16,
}

#[derive(Debug, Args)]
pub(super) struct ScoredPop {
    #[command(flatten)]
    count: PopCount,
    /// Start with the highest score.
    #[arg(long)]
    reverse: bool,
}

#[derive(Debug, Subcommand)]
pub(super) enum CounterCommand {
    /// Add to a counter, which starts at 0, and print its new value.
    Increment(OnUpdate<Amount>),
    /// Print a counter; 0 if it does not exist.
    Get(OnKey<InField>),
}

#[derive(Debug, Subcommand)]
pub(super) enum SetCommand {
    /// Add members to a set.
    Add(OnUpdate<Members>),
    /// Remove members from a set.
    Remove(OnUpdate<Members>),
    /// Remove and print random members, or exit with 1 if the set is empty.
    Pop(OnKey<PopCount>),
    /// Print the members of a set in byte order.
    Members(OnKey<InField>),
    /// Print a member, or exit with 1 if the set does not contain it.
    Contains(OnKey<Member>),
    /// Print the number of members.
    Count(OnKey<InField>),
}

#[derive(Debug, Subcommand)]
pub(super) enum MapCommand {
    /// Set fields of a map.
    Set(OnUpdate<FieldValues>),
    /// Add to a field, which starts at 0, and print its new value.
    Increment(OnUpdate<FieldAmount>),
    /// Remove fields from a map.
    Remove(OnUpdate<Fields>),
    /// Print fields with their values, or only the value if one field is named.
    Get(OnKey<AnyFields>),
    /// Print the number of fields.
    Count(OnKey<Nothing>),
}

#[derive(Debug, Subcommand)]
pub(super) enum SortedSetCommand {
    /// Add members to a sorted set, or replace their scores.
    Add(OnUpdate<Scores>),
    /// Add to a member's score, which starts at 0, and print the new score.
    Increment(OnUpdate<MemberAmount>),
    /// Remove members from a sorted set.
    Remove(OnUpdate<Members>),
    /// Remove and print the members with the lowest scores, or exit with 1 if the set is empty.
    Pop(OnKey<ScoredPop>),
    /// Print members with their scores, lowest first.
    Range(OnKey<Range>),
    /// Print a member with its score, or exit with 1 if the set does not contain it.
    Score(OnKey<Member>),
    /// Print the number of members.
    Count(OnKey<InField>),
}

fn bytes(text: &str) -> Bytes {
    Bytes::from(text.to_owned())
}

pub(super) async fn counter(command: CounterCommand, output: Output) -> Result<(), Failure> {
    match command {
        CounterCommand::Increment(on) => {
            let Amount { amount, field } = &on.args.change;
            on.increment(field.step(amount.clone()), output).await
        }
        CounterCommand::Get(on) => on.reader(on.args.name()).await?.counter(output).await,
    }
}

pub(super) async fn set(command: SetCommand, output: Output) -> Result<(), Failure> {
    match command {
        SetCommand::Add(on) => on.add(on.args.change.steps(Operation::Insert), output).await,
        SetCommand::Remove(on) => on.remove(on.args.change.steps(Operation::Remove), output).await,
        SetCommand::Pop(on) => {
            on.reader(None).await?.pop((Kind::Set, End::Random), on.args.count, output).await
        }
        SetCommand::Members(on) => {
            on.reader(on.args.name()).await?.print(Kind::Set, read::ALL, output).await
        }
        SetCommand::Contains(on) => on.member(Kind::Set, output).await,
        SetCommand::Count(on) => on.reader(on.args.name()).await?.count(Kind::Set, output).await,
    }
}

pub(super) async fn map(command: MapCommand, output: Output) -> Result<(), Failure> {
    match command {
        MapCommand::Set(on) => {
            let set = |[field, value]: &[String; 2]| {
                Step::of_field(bytes(field), Operation::Set(bytes(value)))
            };
            on.add(pairs(&on.args.change.pairs, "value")?.iter().map(set).collect(), output).await
        }
        MapCommand::Increment(on) => {
            let FieldAmount { field, amount } = &on.args.change;
            on.increment(Step::of_field(bytes(field), amount.clone()), output).await
        }
        MapCommand::Remove(on) => {
            let clear = |field: &String| Step::of_field(bytes(field), Operation::Clear);
            on.remove(on.args.change.fields.iter().map(clear).collect(), output).await
        }
        MapCommand::Get(on) => {
            let part = match on.args.fields.as_slice() {
                [] => read::ALL,
                names => KeyPart::Members(Kind::Map, names.iter().map(|it| bytes(it)).collect()),
            };
            on.reader(None).await?.print(Kind::Map, part, output).await
        }
        MapCommand::Count(on) => on.reader(None).await?.count(Kind::Map, output).await,
    }
}

pub(super) async fn sorted_set(command: SortedSetCommand, output: Output) -> Result<(), Failure> {
    let kind = Kind::SortedSet;
    match command {
        SortedSetCommand::Add(on) => {
            let scores = &on.args.change;
            let step = |[member, score]: &[String; 2]| {
                let score = update::score(score).map_err(Failure::Usage)?;
                Ok::<_, Failure>(scores.field.step(Operation::Score(bytes(member), score)))
            };
            let steps = pairs(&scores.pairs, "score")?.iter().map(step);
            on.add(steps.collect::<Result<_, _>>()?, output).await
        }
        SortedSetCommand::Increment(on) => {
            let MemberAmount { member, amount, field } = &on.args.change;
            on.increment(field.step(Operation::Raise(bytes(member), *amount)), output).await
        }
        SortedSetCommand::Remove(on) => {
            on.remove(on.args.change.steps(Operation::Unscore), output).await
        }
        SortedSetCommand::Pop(on) => {
            let end = if on.args.reverse { End::Highest } else { End::Lowest };
            on.reader(None).await?.pop((kind, end), on.args.count.count, output).await
        }
        SortedSetCommand::Range(on) => {
            let part = KeyPart::Selected(kind, on.args.selection());
            on.reader(None).await?.print(kind, part, output).await
        }
        SortedSetCommand::Score(on) => on.member(kind, output).await,
        SortedSetCommand::Count(on) => on.reader(on.args.name()).await?.count(kind, output).await,
    }
}

impl OnKey<Member> {
    async fn member(&self, kind: Kind, output: Output) -> Result<(), Failure> {
        let part = KeyPart::Members(kind, vec![bytes(&self.args.member)]);
        self.reader(self.args.field.name()).await?.print(kind, part, output).await
    }
}

fn pairs<'a>(words: &'a [String], second: &str) -> Result<&'a [[String; 2]], Failure> {
    match words.as_chunks() {
        (pairs, []) => Ok(pairs),
        (_, [last, ..]) => Err(Failure::Usage(format!("`{last}` has no {second}"))),
    }
}
