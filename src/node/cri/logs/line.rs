//! Parses lines of CRI container logs. Pure.
//!
//! Format: `2026-01-02T03:04:05.678901234Z stdout F text`. The tag is `F` for full lines and `P` for partial ones.

use skiff_object::Timestamp;

/// Maximum length of a line that is joined from partial entries.
pub const JOINED_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The timestamp as text.
    pub time: &'a str,
    pub stream: Stream,
    /// Whether the next entry continues this line.
    pub is_partial: bool,
    pub text: &'a [u8],
}

impl Stream {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

impl Entry<'_> {
    pub fn timestamp(&self) -> Option<Timestamp> {
        Timestamp::parse(self.time)
    }
}

/// Parses an entry; `None` if its format is invalid.
pub fn parse(line: &[u8]) -> Option<Entry<'_>> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    // A power cut can leave zeros at the end of a file.
    let time = std::str::from_utf8(fields.next()?).ok()?.trim_start_matches('\0');
    let stream = match fields.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    let is_partial = match fields.next()?.split(|byte| *byte == b':').next()? {
        b"P" => true,
        b"F" => false,
        _ => return None,
    };
    Some(Entry { time, stream, is_partial, text: fields.next().unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_entries_are_parsed() {
        let entry = parse(b"2026-01-02T03:04:05.6Z stderr P a b\n").unwrap();
        assert_eq!((entry.stream, entry.is_partial, entry.text), (Stream::Stderr, true, &b"a b"[..]));
        assert_eq!(parse(b"2026-01-02T03:04:05.6Z stdout F ").unwrap().text, b"");
        assert!(parse(b"no log line").is_none());
    }
}
