//! Writes an export.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use flate2::write::GzEncoder;
use meridian_wire::records::Record;
use serde::Serialize;

use super::{Header, ItemLine, Line, end_line};

/// How an export is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Not at all.
    None,
    /// With gzip.
    Gzip,
    /// With Zstandard.
    Zstd,
}

impl Compression {
    /// The compression that a file name asks for.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
            Some("gz") => Self::Gzip,
            Some("zst" | "zstd") => Self::Zstd,
            _ => Self::None,
        }
    }
}

enum Encoder<W: Write> {
    Plain(W),
    Gzip(GzEncoder<W>),
    Zstd(zstd::Encoder<'static, W>),
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(out) => out.write(bytes),
            Self::Gzip(out) => out.write(bytes),
            Self::Zstd(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(out) => out.flush(),
            Self::Gzip(out) => out.flush(),
            Self::Zstd(out) => out.flush(),
        }
    }
}

/// An export in progress. Readers refuse it unless it is finished.
pub struct ExportWriter<W: Write>(BufWriter<Encoder<W>>);

impl<W: Write> ExportWriter<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// Writing failed.
    pub fn new(out: W, compression: Compression, header: &Header) -> io::Result<Self> {
        let encoder = match compression {
            Compression::None => Encoder::Plain(out),
            Compression::Gzip => Encoder::Gzip(GzEncoder::new(out, flate2::Compression::default())),
            Compression::Zstd => {
                let mut encoder = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Encoder::Zstd(encoder)
            }
        };
        let mut writer = Self(BufWriter::with_capacity(64 << 10, encoder));
        writer.line(&header.versioned())?;
        Ok(writer)
    }

    /// Writes a record. The records of a key must be consecutive.
    ///
    /// # Errors
    /// Writing failed, or the record is malformed.
    pub fn write(&mut self, record: &Record) -> io::Result<()> {
        if let Some(item) = ItemLine::of(record) {
            return self.line(&item);
        }
        let unknown = || io::Error::other(format!("unknown kind of record in {:?}", record.key));
        self.line(&Line::of(record).ok_or_else(unknown)?)
    }

    /// Marks the export as complete.
    ///
    /// # Errors
    /// Writing failed.
    pub fn finish(mut self) -> io::Result<()> {
        self.line(&end_line())?;
        match self.0.into_inner().map_err(io::IntoInnerError::into_error)? {
            Encoder::Plain(mut out) => out.flush(),
            Encoder::Gzip(out) => out.finish()?.flush(),
            Encoder::Zstd(out) => out.finish()?.flush(),
        }
    }

    fn line(&mut self, value: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut self.0, value)?;
        self.0.write_all(b"\n")
    }
}
