//! `--session FILE`: a session that a file keeps from one command to the next.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use clap::Args;
use meridian_client::{Client, Session};
use meridian_service::InSession;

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
    /// The tokens that this command last read from the file or wrote to it.
    saved: Arc<Mutex<Vec<Bytes>>>,
}

impl SessionArgs {
    /// The session that a client's calls are part of, where there is one.
    pub(crate) fn open(&self, client: &Client) -> Result<Option<SessionFile>, Failure> {
        let Some(path) = &self.session else { return Ok(None) };
        let tokens = read(path)?;
        let saved = Arc::new(Mutex::new(tokens.clone()));
        Ok(Some(SessionFile { session: client.session_from(tokens), path: path.clone(), saved }))
    }
}

impl SessionFile {
    pub(crate) fn client(&self) -> &Client {
        self.session.client()
    }

    /// Keeps what the session has seen by now, whole or not at all.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        Ok(self.replace_own_tokens().with_context(|| {
            format!("the request succeeded, but saving session file {} failed", self.path.display())
        })?)
    }

    /// Leaves the tokens of the commands that have ended meanwhile; the next request joins them.
    fn replace_own_tokens(&self) -> anyhow::Result<()> {
        let beside = std::path::absolute(self.path.with_added_extension("new"))?;
        // The file itself is replaced, so it cannot carry the lock.
        let directory = File::open(beside.parent().unwrap_or(&beside))?;
        directory.lock()?;
        let (own, mut tokens) = (self.session.tokens(), read(&self.path)?);
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.retain(|token| !saved.contains(token) && !own.contains(token));
        tokens.extend(own.iter().cloned());
        let newest = &tokens[tokens.len().saturating_sub(InSession::MAX_TOKENS)..];
        let words = Vec::from_iter(newest.iter().map(|token| URL_SAFE_NO_PAD.encode(token)));
        std::fs::write(&beside, words.join(",") + "\n")?;
        std::fs::rename(&beside, &self.path)?;
        *saved = own;
        Ok(())
    }
}

/// Reads the text that every protocol gives and takes: tokens with commas between them.
fn read(path: &Path) -> anyhow::Result<Vec<Bytes>> {
    let text = match std::fs::read_to_string(path) {
        Err(none) if none.kind() == ErrorKind::NotFound => String::new(),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    let tokens = words.map(|word| URL_SAFE_NO_PAD.decode(word).map(Bytes::from));
    tokens.collect::<Result<_, _>>().with_context(|| {
        format!("invalid session file {}; delete it to start a new session", path.display())
    })
}
