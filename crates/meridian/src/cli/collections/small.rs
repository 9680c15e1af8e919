//! Updates of registers, flags, grow-only types and HyperLogLogs, which `get` reads.

use clap::{Args, Subcommand};
use meridian_client::Operation;

use super::{InField, Members, OnUpdate, bytes};
use crate::cli::output::{Failure, Output};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SmallType {
    /// Change a multi-value register of a typed table; `get` reads it.
    #[command(subcommand)]
    Register(RegisterCommand),
    /// Switch a flag of a typed table; `get` finds it while it is on.
    #[command(subcommand)]
    Flag(FlagCommand),
    /// Change a grow-only counter or set of a typed table; `get` reads it.
    #[command(subcommand)]
    GrowOnly(GrowOnlyCommand),
    /// Change a HyperLogLog of a typed table; `get` prints its estimate.
    #[command(subcommand)]
    Hyperloglog(HyperLogLogCommand),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum RegisterCommand {
    /// Replace the values. Concurrent ones from other datacenters stay.
    Set(OnUpdate<NewValue>),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum FlagCommand {
    /// Switch it on. This wins over a concurrent `off`.
    On(OnUpdate<InField>),
    /// Switch it off.
    Off(OnUpdate<InField>),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum GrowOnlyCommand {
    /// Add to a grow-only counter, and print the sum.
    Increment(OnUpdate<Growth>),
    /// Add members to a grow-only set.
    Add(OnUpdate<Members>),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum HyperLogLogCommand {
    /// Count members.
    Add(OnUpdate<Members>),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct NewValue {
    /// The new value.
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    field: InField,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Growth {
    /// Whole number to add.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    amount: u32,
    #[command(flatten)]
    field: InField,
}

pub(in crate::cli) async fn small_type(command: SmallType, output: Output) -> Result<(), Failure> {
    let switch = async |on: OnUpdate<InField>, to| {
        on.apply(vec![on.args.change.step(Operation::Switch(to))], output).await
    };
    match command {
        SmallType::Register(RegisterCommand::Set(on)) => {
            let NewValue { value, field } = &on.args.change;
            on.apply(vec![field.step(Operation::Assign(bytes(value)))], output).await
        }
        SmallType::Flag(FlagCommand::On(on)) => switch(on, true).await,
        SmallType::Flag(FlagCommand::Off(on)) => switch(on, false).await,
        SmallType::GrowOnly(GrowOnlyCommand::Increment(on)) => {
            let Growth { amount, field } = &on.args.change;
            on.increment(field.step(Operation::Grow(*amount)), output).await
        }
        SmallType::GrowOnly(GrowOnlyCommand::Add(on)) => {
            on.add(on.args.change.steps(Operation::InsertForGood), output).await
        }
        SmallType::Hyperloglog(HyperLogLogCommand::Add(on)) => {
            on.apply(on.args.change.steps(Operation::Observe), output).await
        }
    }
}
