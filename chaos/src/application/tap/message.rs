//! An HTTP request or response of either version.

/// The largest header section.
pub(super) const MAX_HEAD_BYTES: usize = 256 << 10;

/// The most bytes of a body that are kept.
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Message {
    /// Names are in lower case. They include `:method`, `:path`, `:status` and the trailers.
    pub(super) headers: Vec<(String, String)>,
    body: Vec<u8>,
    is_too_long: bool,
}

impl Message {
    /// Empty if the header is missing.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.iter().rfind(|(it, _)| it == name).map_or("", |(_, value)| value)
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.is_too_long |= self.body.len() + bytes.len() > MAX_BODY_BYTES;
        match self.is_too_long {
            true => self.body = Vec::new(),
            false => self.body.extend_from_slice(bytes),
        }
    }

    /// `None` if it was too long to keep.
    pub(super) fn body(&self) -> Option<&[u8]> {
        (!self.is_too_long).then_some(&self.body)
    }

    /// Whether this response begins a watch, which counts as answered from then on.
    pub(super) fn is_event_stream(&self) -> bool {
        self.header("content-type").starts_with("text/event-stream")
    }
}
