//! Writes for a terminal or a shell.

use std::io::{ErrorKind, Write};

use anyhow::Result;

/// Writes to standard output. A reader that stops early, such as `head`, is no error.
pub fn print(text: impl AsRef<[u8]>) -> Result<()> {
    match std::io::stdout().write_all(text.as_ref()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// `word` as a shell reads it back.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_=./:,@+".contains(c));
    if is_plain { word.to_owned() } else { skiff_host::quote(word) }
}
