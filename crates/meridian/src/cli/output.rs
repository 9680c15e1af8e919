//! What commands print: lines and tables for people, JSON for programs; and how they fail.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use comfy_table::{Table, presets};
use meridian_service::quote::{MAX_MESSAGE_BYTES, shorten};
use meridian_service::{Effect, RequestError};
use serde_json::{Value, json};

/// Where a command's answer goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// One JSON document (or one a line) instead of lines and tables.
    pub(crate) json: bool,
}

impl Output {
    /// A line of the answer.
    pub(crate) fn line(self, text: impl Display) -> Result<(), Failure> {
        writeln!(io::stdout().lock(), "{text}").map_err(Failure::from)
    }

    /// The answer as the program or the person wants it.
    pub(crate) fn answer(self, program: &Value, person: impl Display) -> Result<(), Failure> {
        if self.json { self.line(program) } else { self.line(person) }
    }

    /// A remark for people, beside the answer.
    pub(crate) fn note(self, text: impl Display) {
        if !self.json {
            say(text);
        }
    }

    /// A warning on standard error, for people and programs.
    pub(crate) fn warn(self, text: impl Display) {
        self.warn_with(text, json!({}));
    }

    /// As [`Self::warn`], and programs also get the fields of the object `details`.
    pub(crate) fn warn_with(self, text: impl Display, mut details: Value) {
        if self.json {
            details["warning"] = text.to_string().into();
            say(details);
        } else {
            say(format_args!("warning: {text}"));
        }
    }

    /// Says why a command failed; its exit code.
    pub(crate) fn failed(self, failure: &Failure) -> ExitCode {
        match failure {
            Failure::Quiet => return ExitCode::SUCCESS,
            _ if self.json => say(json!({ "error": failure.json() })),
            _ => say(format_args!("error: {failure}")),
        }
        ExitCode::from(failure.exit_code())
    }
}

/// Shortens the lines that quote long input. A node's longest message fits, with our additions.
fn with_short_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(|line| shorten(line, 2 * MAX_MESSAGE_BYTES))).join("\n")
}

/// Exits as clap does, but without repeating a long argument in full.
pub(super) fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let short = with_short_lines(&text);
    if !error.use_stderr() || short == text {
        error.exit()
    }
    clap::Error::raw(error.kind(), short.trim_start_matches("error: ")).exit()
}

/// A line on standard error. Nobody can be told when that fails.
pub(crate) fn say(text: impl Display) {
    let text = crate::escape::message(&text.to_string()).to_string();
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// An empty table with these headings.
pub(crate) fn table<const N: usize>(headings: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY).set_header(headings);
    table
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A node refused or could not do it.
    Request(RequestError),
    /// What was asked for is not there, or a condition does not hold.
    No(String),
    /// No node could be reached; nothing was written.
    Unreachable(String),
    /// A node was asked and did not answer: a write may have been done.
    Unknown(String),
    /// The request was refused before it ran; nothing was written.
    Refused(String),
    /// The arguments do not fit together.
    Usage(String),
    /// Some of many failed; they were listed.
    Partial(String),
    /// A check came to no verdict.
    Undecided(String),
    /// Whoever read the answer left.
    Quiet,
    /// Anything else, with what to do about it.
    Other(anyhow::Error),
}

/// Exit codes, as `meridian help` and docs/reference/cli.md list them.
impl Failure {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Quiet => 0,
            Self::Request(error) if error.effect() == Effect::Unknown => 4,
            Self::Request(_) | Self::No(_) | Self::Other(_) | Self::Partial(_) => 1,
            Self::Refused(_) => 1,
            Self::Undecided(_) | Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
            Self::Unknown(_) => 4,
        }
    }

    /// What went wrong, without repeating a long input in full.
    fn message(&self) -> String {
        with_short_lines(&match self {
            Self::Request(error) => error.to_string(),
            Self::No(message)
            | Self::Unreachable(message)
            | Self::Unknown(message)
            | Self::Refused(message)
            | Self::Usage(message)
            | Self::Undecided(message)
            | Self::Partial(message) => message.clone(),
            Self::Quiet => String::new(),
            Self::Other(error) => with_causes(error),
        })
    }

    pub(super) fn json(&self) -> Value {
        let with_effect = |name: &str, it: Effect| json!({ "name": name, "effect": it.name() });
        let mut fields = match self {
            Self::Request(error) => json!({
                "code": error.code().id,
                "name": error.code().name,
                "effect": error.effect().name(),
                "retryable": error.is_retryable(),
            }),
            Self::Unknown(_) => with_effect("no_answer", Effect::Unknown),
            Self::Unreachable(_) => with_effect("unreachable", Effect::NotApplied),
            Self::Refused(_) => with_effect("failed", Effect::NotApplied),
            Self::No(_) => json!({ "name": "no" }),
            Self::Usage(_) => json!({ "name": "usage" }),
            Self::Partial(_) => json!({ "name": "partial" }),
            Self::Undecided(_) => json!({ "name": "undecided" }),
            Self::Other(_) => json!({ "name": "failed" }),
            Self::Quiet => return Value::Null,
        };
        fields["message"] = self.message().into();
        fields
    }
}

/// Joins an error with its causes, skipping any that its message already ends with.
fn with_causes(error: &anyhow::Error) -> String {
    let causes = error.chain().skip(1).map(ToString::to_string);
    causes.fold(error.to_string(), |text, cause| {
        if text.ends_with(&cause) { text } else { format!("{text}: {cause}") }
    })
}

/// An error of a node for people: its code and what it did to the data come along.
pub(crate) fn request_error_line(error: &RequestError) -> String {
    Failure::Request(error.clone()).to_string()
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message())?;
        let Self::Request(error) = self else { return Ok(()) };
        let code = error.code();
        write!(f, " [{} {}, {}]", code.id, code.name, error.effect().name())
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::Quiet,
            _ => Self::Other(error.into()),
        }
    }
}
