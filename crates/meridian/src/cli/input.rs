//! Opens the input file of `import` and `batch`.

use std::path::Path;

use clap::Args;
use indicatif::HumanBytes;
use meridian_transfer::{Encoding, Input, ReadError};

use super::meter::Meter;
use super::output::{Failure, Output};

#[derive(Debug, Args)]
pub(super) struct EncodingArgs {
    /// Text encoding of the file, such as windows-1252 or shift-jis. A byte order mark overrides
    /// it. Default: UTF-8.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let spellings = [name.to_owned(), name.replace('_', "-"), name.replace(['-', '_'], "")];
    let known = spellings.iter().find_map(|it| Encoding::for_label_no_replacement(it.as_bytes()));
    known.ok_or("expected an encoding such as utf-8, utf-16le, windows-1252 or shift-jis")
}

impl EncodingArgs {
    pub(super) fn open(&self, path: &Path, output: Output) -> Result<Input, Failure> {
        let mut meter = Meter::new(None, output);
        let progress = |bytes| meter.show(bytes, format!("received {}", HumanBytes(bytes)));
        Input::open(path, self.encoding, progress).map_err(|error| unreadable(path, &error))
    }
}

/// The failure of a command that has not written anything yet.
pub(super) fn unreadable(path: &Path, error: &ReadError) -> Failure {
    let name = if path == Path::new("-") { Path::new("standard input") } else { path };
    anyhow::anyhow!("cannot read {}: {error}; nothing was written", name.display()).into()
}
