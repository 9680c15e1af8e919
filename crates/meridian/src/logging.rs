//! Where log lines go: standard error, at the configured level and in the configured format.

use std::io::IsTerminal;

use anyhow::{Context, Result};
use meridian_options::LogFormat;
use tracing::subscriber::set_global_default;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::escape::Escaping;

/// Escapes the message and the fields of every event and span, so that no call has to.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> std::fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut Escaping(writer)), fields)
    }
}

/// Changes the level of the running log.
pub(crate) struct LogLevel(reload::Handle<EnvFilter, Registry>);

impl LogLevel {
    /// # Errors
    /// The level is no filter; the old one stays.
    pub(crate) fn set(&self, level: &str) -> Result<()> {
        self.0.reload(filter(level)?).context("cannot change the log level")
    }
}

/// Starts writing log lines. Lines are written before the call that logs returns, so that a crash
/// loses none.
///
/// # Errors
/// The level is no filter; nothing was started.
pub(crate) fn start(level: &str, format: LogFormat) -> Result<LogLevel> {
    let (filter, handle) = reload::Layer::new(filter(level)?);
    let filtered = tracing_subscriber::registry().with(filter);
    let lines =
        fmt::layer().with_writer(std::io::stderr).with_ansi(std::io::stderr().is_terminal());
    let started = match format {
        LogFormat::Text => set_global_default(filtered.with(lines.fmt_fields(EscapedFields))),
        LogFormat::Json => set_global_default(filtered.with(lines.json())),
    };
    started.context("cannot initialize logging")?;
    Ok(LogLevel(handle))
}

/// The audit log stays on unless `level` names it: a later directive replaces an earlier one.
fn filter(level: &str) -> Result<EnvFilter> {
    EnvFilter::builder().parse(format!("audit=info,{level}")).with_context(|| {
        format!(
            "`telemetry.level` is {level:?}; allowed: error, warn, info, debug, trace, or a list \
             of target=level"
        )
    })
}
