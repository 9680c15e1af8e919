//! Converts text to UTF-8. Unlike `encoding_rs_io`, it fails instead of replacing invalid bytes.

use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Transcoder<R> {
    input: R,
    decoder: Decoder,
    decoded: Cursor<Vec<u8>>,
    line: usize,
    has_ended: bool,
}

impl<R: BufRead> Transcoder<R> {
    pub(crate) fn new(input: R, encoding: &'static Encoding) -> Self {
        let decoder = encoding.new_decoder_without_bom_handling();
        Self { input, decoder, decoded: Cursor::default(), line: 1, has_ended: false }
    }

    fn refill(&mut self) -> io::Result<()> {
        let source = self.input.fill_buf()?;
        self.has_ended = source.is_empty();
        self.decoded.set_position(0);
        let text = self.decoded.get_mut();
        text.resize(BUFFER_BYTES, 0);
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(source, text, self.has_ended);
        self.input.consume(read);
        text.truncate(written);
        self.line += text.iter().filter(|byte| **byte == b'\n').count();
        if let DecoderResult::Malformed(..) = result {
            let (line, name) = (self.line, self.decoder.encoding().name());
            return Err(io::Error::other(format!("line {line}: the text is not valid {name}")));
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty() && !self.has_ended {
            self.refill()?;
        }
        self.decoded.read(out)
    }
}
