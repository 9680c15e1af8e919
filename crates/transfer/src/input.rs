//! Opens a file as UTF-8 text, whatever its compression and encoding.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, Write};
use std::path::Path;
use std::time::SystemTime;

use encoding_rs::{Encoding, UTF_8};
use flate2::read::MultiGzDecoder;

use crate::ReadError;
use crate::error::{Result, at_line};
use crate::transcode::Transcoder;

/// The formats are recognized by this much of the start of the text.
const HEAD_BYTES: usize = 256 << 10;

const BUFFER_BYTES: usize = 64 << 10;

/// The signatures of files that people mistake for supported ones.
const UNSUPPORTED: [(&[u8], &str); 8] = [
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook; unpack it, or save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; save the sheet as CSV"),
    (b"BZh91AY", "compressed with bzip2; decompress it first"),
    (b"\xfd7zXZ\0", "compressed with xz; decompress it first"),
    (b"PAR1\x15", "a Parquet file; convert it to JSON Lines or CSV"),
    (b"SQLite format 3\0", "an SQLite database; save a table as CSV"),
    (b"\xff\xfe\0\0", "UTF-32 text; save it as UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32 text; save it as UTF-8"),
];

const UNMARKED: &str = "the text has zero bytes and no byte order mark; name its encoding with \
    --encoding, such as utf-16le or utf-16be";

type Stream = Box<dyn Read + Send>;

/// A file that can be read several times. A pipe is first copied to a temporary file.
#[derive(Debug)]
pub struct Input {
    file: File,
    /// The size and modification time when the file was opened.
    version: (u64, Option<SystemTime>),
    encoding: Option<&'static Encoding>,
}

/// The text of an input.
pub(crate) struct Text {
    /// A copy of its start.
    pub(crate) head: Vec<u8>,
    /// Whether the text ends with the head.
    pub(crate) is_short: bool,
    pub(crate) reader: Box<dyn BufRead + Send>,
}

impl Input {
    /// Opens a path, or standard input for `-`. A byte order mark overrides `encoding`. While a
    /// pipe is copied, `progress` gets the number of bytes so far.
    ///
    /// # Errors
    /// The file cannot be opened, or a pipe cannot be copied.
    pub fn open(
        path: &Path,
        encoding: Option<&'static Encoding>,
        progress: impl FnMut(u64),
    ) -> Result<Self> {
        let file = if path == Path::new("-") {
            spool(io::stdin().lock(), progress)?
        } else {
            let file = File::open(path)?;
            if file.metadata()?.is_file() { file } else { spool(file, progress)? }
        };
        Ok(Self { version: version(&file)?, file, encoding })
    }

    /// The size of the file, before decompression.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.version.0
    }

    /// How much of the file the current pass has read.
    pub(crate) fn position(&self) -> u64 {
        (&self.file).stream_position().unwrap_or(0)
    }

    pub(crate) const fn has_declared_encoding(&self) -> bool {
        self.encoding.is_some()
    }

    pub(crate) fn check_unchanged(&self) -> Result<()> {
        if version(&self.file)? == self.version {
            return Ok(());
        }
        Err(ReadError::Invalid("the file changed while it was read".to_owned()))
    }

    /// Starts a pass, which ends the previous one: they share the file's position.
    pub(crate) fn text(&self) -> Result<Text> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        let stream = self.decode(decompress(Box::new(file))?)?;
        let (mut head, mut stream) = peek(stream, HEAD_BYTES)?;
        if head.contains(&b'\r') && !head.contains(&b'\n') {
            (head, stream) = peek(Box::new(CrLineEnds(stream)), HEAD_BYTES)?;
        }
        let reader = Box::new(BufReader::with_capacity(BUFFER_BYTES, stream));
        Ok(Text { is_short: head.len() < HEAD_BYTES, head, reader })
    }

    fn decode(&self, stream: Stream) -> Result<Stream> {
        let (start, mut stream) = peek(stream, 512)?;
        let known = UNSUPPORTED.iter().find(|(signature, _)| start.starts_with(signature));
        let is_tar = start.get(257..263).is_some_and(|it| it == b"ustar\0" || it == b"ustar ")
            && start[..100].ends_with(b"\0");
        if let Some(what) = known.map(|it| it.1).or(is_tar.then_some("a tar archive; unpack it")) {
            return Err(ReadError::Invalid(format!("the file is {what}")));
        }
        let (encoding, mark) = match (Encoding::for_bom(&start), self.encoding) {
            (Some(marked), _) => marked,
            (None, Some(named)) => (named, 0),
            (None, None) if first_line_has_zero(&start) => return Err(at_line(1, UNMARKED)),
            (None, None) => (UTF_8, 0),
        };
        stream.read_exact(&mut [0; 3][..mark])?;
        if encoding == UTF_8 {
            return Ok(stream);
        }
        Ok(Box::new(Transcoder::new(BufReader::with_capacity(BUFFER_BYTES, stream), encoding)))
    }
}

/// UTF-16 can be valid UTF-8, but its line end has a zero byte before or after the line feed.
fn first_line_has_zero(start: &[u8]) -> bool {
    let end = start.iter().position(|byte| *byte == b'\n').unwrap_or(start.len());
    start.iter().take(end + 2).any(|byte| *byte == 0)
}

fn version(file: &File) -> io::Result<(u64, Option<SystemTime>)> {
    file.metadata().map(|metadata| (metadata.len(), metadata.modified().ok()))
}

fn spool(pipe: impl Read, mut progress: impl FnMut(u64)) -> Result<File> {
    let mut file = tempfile::tempfile().map_err(ReadError::Temporary)?;
    let (mut pipe, mut copied) = (BufReader::with_capacity(BUFFER_BYTES, pipe), 0);
    loop {
        let part = pipe.fill_buf()?;
        let length = part.len();
        if length == 0 {
            return Ok(file);
        }
        file.write_all(part).map_err(ReadError::Temporary)?;
        pipe.consume(length);
        copied += length as u64;
        progress(copied);
    }
}

/// Returns the first bytes of a stream, and the whole stream.
fn peek(mut stream: Stream, bytes: usize) -> io::Result<(Vec<u8>, Stream)> {
    let mut start = Vec::new();
    stream.by_ref().take(bytes as u64).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(stream))))
}

fn decompress(stream: Stream) -> io::Result<Stream> {
    let (start, stream) = peek(stream, 4)?;
    Ok(match start[..] {
        [0x1f, 0x8b, ..] => Box::new(Decompressed("gzip", MultiGzDecoder::new(stream))),
        // A frame, or the skippable frame with which `pzstd` starts.
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..0x60, 0x2a, 0x4d, 0x18] => {
            Box::new(Decompressed("zstd", zstd::Decoder::new(stream)?))
        }
        _ => stream,
    })
}

/// Names the compression in a decompressor's errors.
struct Decompressed<R>(&'static str, R);

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.1.read(out).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => {
                io::Error::other(format!("the {} data is damaged or truncated ({error})", self.0))
            }
        })
    }
}

/// Converts the line ends of classic Mac OS, which some spreadsheets still write.
struct CrLineEnds(Stream);

impl Read for CrLineEnds {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(out)?;
        out[..length].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(length)
    }
}
