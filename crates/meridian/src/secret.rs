//! Generates passwords, tokens and cluster secrets.

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// A text with 256 random bits.
pub(crate) fn generate() -> Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).context("cannot read the system random number generator")?;
    // A leading `-` would make it look like a flag.
    Ok(URL_SAFE_NO_PAD.encode(bytes).replace('-', "."))
}
