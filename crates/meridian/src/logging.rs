//! Where log lines go: standard error, at the configured level and in the configured format.

use std::fmt::Debug;
use std::io::{self, IsTerminal, Write};

use anyhow::{Context, Result};
use meridian_options::LogFormat;
use meridian_service::quote::shorten;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::subscriber::set_global_default;
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::escape::Escaping;

/// The longest message or field of a log line, in bytes. They may quote a client's input.
const MAX_FIELD_BYTES: usize = 2 << 10;

/// Shortens and escapes the message and the fields of every event and span, so that no call has to.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> std::fmt::Result {
        let mut escaping = Escaping(writer);
        let mut visitor = ShortFields(DefaultVisitor::new(Writer::new(&mut escaping), true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

/// Shortens each field by itself, so that a line loses no field and no closing quote.
struct ShortFields<'w>(DefaultVisitor<'w>);

impl Visit for ShortFields<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.record_str(field, &shorten(value, MAX_FIELD_BYTES));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        self.0.record_debug(field, &format_args!("{}", shorten(&text, MAX_FIELD_BYTES)));
    }
}

/// Shortens the fields of JSON lines, whose formatter takes no visitor. Each write is one line.
struct ShortJson;

impl Write for ShortJson {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_long = line.len() > MAX_FIELD_BYTES;
        match is_long.then(|| serde_json::from_slice(line)) {
            Some(Ok(mut event)) => {
                shorten_strings(&mut event);
                io::stderr().write_all(format!("{event}\n").as_bytes())?;
            }
            Some(Err(_)) | None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

fn shorten_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = shorten(text, MAX_FIELD_BYTES).into_owned(),
        Value::Array(values) => values.iter_mut().for_each(shorten_strings),
        Value::Object(fields) => fields.values_mut().for_each(shorten_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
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
    let lines = fmt::layer().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    let started = match format {
        LogFormat::Text => set_global_default(filtered.with(lines.fmt_fields(EscapedFields))),
        LogFormat::Json => {
            set_global_default(filtered.with(lines.json().with_writer(|| ShortJson)))
        }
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
