//! `--session FILE`: a session that a file keeps from one command to the next.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use clap::Args;
use meridian_client::{Client, Session};

use super::output::Failure;

/// Whether a command is part of a session.
#[derive(Clone, Debug, Args)]
pub(crate) struct SessionArgs {
    /// Session file, created if missing. Commands that share it get read-your-writes and monotonic
    /// reads on any node.
    #[arg(long, value_name = "FILE", env = "MERIDIAN_SESSION")]
    session: Option<PathBuf>,
}

/// A session and its file.
#[derive(Clone)]
pub(crate) struct SessionFile {
    session: Session,
    path: PathBuf,
}

impl SessionArgs {
    /// The session that a client's calls are part of, where there is one.
    pub(crate) fn open(&self, client: &Client) -> Result<Option<SessionFile>, Failure> {
        let Some(path) = &self.session else { return Ok(None) };
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(none) if none.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => {
                let error = anyhow::Error::from(error);
                return Err(error.context(format!("cannot read {}", path.display())).into());
            }
        };
        let tokens = parse(&text).with_context(|| {
            format!("invalid session file {}; delete it to start a new session", path.display())
        })?;
        Ok(Some(SessionFile { session: client.session_from(tokens), path: path.clone() }))
    }
}

impl SessionFile {
    pub(crate) fn client(&self) -> &Client {
        self.session.client()
    }

    /// Keeps what the session has seen by now, whole or not at all.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        let beside = self.path.with_added_extension("new");
        let tokens: Vec<String> =
            self.session.tokens().iter().map(|token| URL_SAFE_NO_PAD.encode(token)).collect();
        let write = |path: &Path| {
            std::fs::write(path, tokens.join(",") + "\n")?;
            std::fs::rename(path, &self.path)
        };
        write(&beside).with_context(|| {
            format!("the request succeeded, but saving session file {} failed", self.path.display())
        })?;
        Ok(())
    }
}

/// The text that every door gives and takes: tokens with commas between them.
fn parse(text: &str) -> Result<Vec<Bytes>, base64::DecodeError> {
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    words.map(|word| URL_SAFE_NO_PAD.decode(word).map(Bytes::from)).collect()
}
