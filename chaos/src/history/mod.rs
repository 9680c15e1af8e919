//! What happened in a simulated world, as the checks read it.
//!
//! The world tells [`Observation`]s while it runs, and the [`Final`] state after everything has
//! had time to heal. Every value is written once in a run ([`WriteName`] is in its bytes), so a
//! value names its write; and every causal context that a client holds is told as the set of dots
//! that it is, so what a write covers is known without asking the system.
//!
//! Knows: the words of clients and of replicas (keys, dots, rows, levels).
//! Must not know: how the world runs them. Everything here is a value; no time, no chance.

mod call;
mod call_text;
mod client;
mod end;
mod key;
mod labels;
mod name;
mod observation;
mod oracle;
mod setting;
#[cfg(test)]
pub(crate) mod testing;

pub use call::{Call, Command, DataType, Object, Op, Reply};
pub(crate) use call_text::CallText;
pub(crate) use client::application::Cause;
pub use client::application::{
    Application, Exchange, Exit, Finding, FindingKind, Findings, FoundWrite, Gap, Phase, Step,
};
pub use client::{
    Expectation, ExpectationError, FaultEffect, FaultWindow, History, LagSample, ReadError,
    Request, WanSample,
};
pub(crate) use client::{Recorder, intern};
pub use end::{Final, ReplicaState, VnodeState};
pub use key::{Key, KeyRow};
pub use labels::Labels;
pub(crate) use labels::{escaped, moment};
pub use name::{ClientId, FaultId, OpId, SessionId, WriteName};
pub use observation::{
    Answer, Ask, Attempt, Backlog, Failure, HintTally, Invocation, Loss, LossCause, Observation,
    OnlyIf, ReadAnswer, RegisterAnswer, RegisterChange, Sample, Seen, Shown, What, WriteAnswer,
    WriteAsk, WriteKind,
};
pub use oracle::{Mint, Oracle, Reused, Sure, Told, Try, VnodeDot, Write};
pub use setting::{Need, Place, Setting, SyncPromise, TableSetting, overlap};
