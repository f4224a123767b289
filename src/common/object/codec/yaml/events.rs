//! The events of the YAML library, for any input.
//!
//! The library panics at the end of the input inside a block scalar or after a backslash, and at a tag that a comma
//! follows. It is given input that has neither.

use std::io::{Chain, Read};
use std::panic::AssertUnwindSafe;

use libyaml_safer::{Encoding, Error, ErrorKind, Event, EventData, Mark, Parser, ScalarStyle};

use crate::codec::reader::DEPTH_MAX;

/// Ends a last line that has no line break. Block scalars keep this break as it is, so it can be told from a real one.
const ADDED_BREAK: &str = "\u{2028}";
const BREAKS: [&str; 5] = ["\n", "\r", "\u{85}", "\u{2028}", "\u{2029}"];
/// An error after a tag, and an ordinary character in scalars and comments.
const NOT_IN_TAGS: &str = "^";
const AFTER_TAG: &str = "did not find expected whitespace or line break";

/// Invalid YAML, in upstream's wording.
#[derive(Debug, thiserror::Error)]
#[error("{}{problem}", upstream_line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct SyntaxError {
    pub problem: &'static str,
    /// Where the parser stopped. It has no position for a character that YAML forbids.
    pub mark: Option<Mark>,
    /// Often the line before.
    upstream_line: Option<u64>,
}

pub struct Events<'t> {
    parser: Parser<Chain<&'t [u8], &'static [u8]>>,
    /// The length of the text without what was added.
    len: u64,
}

impl<'t> Events<'t> {
    /// Parses UTF-8 text.
    pub fn of(text: &'t [u8]) -> Self {
        match comma_after_tag(text) {
            // The parser reports the error when it gets there, after the documents before it.
            Some(comma) => Self::ending_in(&text[..comma], NOT_IN_TAGS),
            None => Self::with_final_break(text),
        }
    }

    fn with_final_break(text: &'t [u8]) -> Self {
        let has_break = BREAKS.iter().any(|end| text.ends_with(end.as_bytes()));
        Self::ending_in(text, if has_break { "" } else { ADDED_BREAK })
    }

    fn ending_in(text: &'t [u8], end: &'static str) -> Self {
        let mut parser = Parser::new();
        parser.set_encoding(Encoding::Utf8);
        parser.set_input(text.chain(end.as_bytes()));
        Self { parser, len: text.len() as u64 }
    }

    /// The next event. Must not be called after an error.
    pub fn next(&mut self) -> Result<Event, SyntaxError> {
        // No input is known to panic, but a controller that reads a user's YAML must survive one.
        let parsed = std::panic::catch_unwind(AssertUnwindSafe(|| self.parser.parse()));
        let parsed =
            parsed.map_err(|_| SyntaxError { problem: "the parser failed", mark: None, upstream_line: None })?;
        let mut event = parsed.map_err(|error| self.describe(&error))?;

        if let EventData::Scalar { value, style: ScalarStyle::Literal | ScalarStyle::Folded, .. } = &mut event.data
            && event.end_mark.index > self.len
            && value.ends_with(ADDED_BREAK)
        {
            value.pop();
        }
        Ok(event)
    }

    fn describe(&self, error: &Error) -> SyntaxError {
        let mut problem_mark = error.problem_mark();
        // The end of the stream counts as a line of its own, except inside quotes.
        if let Some(mark) = &mut problem_mark
            && mark.index > self.len
            && error.problem() == "found unexpected end of stream"
        {
            mark.line = mark.line.saturating_sub(1);
        }

        let line_of = |mark: Option<Mark>| mark.map(|mark| mark.line).filter(|line| *line != 0);
        let is_scanner = error.kind() == ErrorKind::Scanner;
        let problem_line = line_of(problem_mark).map(|line| line + u64::from(is_scanner));
        let upstream_line = problem_line.or_else(|| line_of(error.context_mark()));
        SyntaxError { problem: error.problem(), mark: problem_mark, upstream_line }
    }
}

/// The offset of the first comma that directly follows a tag, as in `[!t, x]`.
///
/// Only the parser can tell a tag from text such as `"Hello!, you"`. It reads a copy in which a character that ends no
/// tag stands before each comma in question.
fn comma_after_tag(text: &[u8]) -> Option<usize> {
    let commas = suspect_commas(text);
    if commas.is_empty() {
        return None;
    }

    let mut marked = Vec::with_capacity(text.len() + commas.len());
    let mut copied = 0;
    for &comma in &commas {
        marked.extend_from_slice(&text[copied..comma]);
        marked.extend_from_slice(NOT_IN_TAGS.as_bytes());
        copied = comma;
    }
    marked.extend_from_slice(&text[copied..]);

    let error = first_error(&marked).filter(|error| error.problem() == AFTER_TAG)?;
    let at = error.problem_mark()?.index;
    commas.into_iter().enumerate().find(|(earlier, comma)| (comma + earlier) as u64 == at).map(|(_, comma)| comma)
}

/// The commas that follow something with the form of a tag: `!name` or `!<uri>`.
fn suspect_commas(text: &[u8]) -> Vec<usize> {
    let mut commas = Vec::new();
    if !text.contains(&b'!') {
        return commas;
    }

    let mut in_short_tag = false;
    let mut in_verbatim_tag = false;
    let mut previous = b' ';
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            b',' if std::mem::take(&mut in_short_tag) => commas.push(at),
            b'!' => in_short_tag = true,
            b'<' if previous == b'!' => (in_short_tag, in_verbatim_tag) = (false, true),
            b'>' if std::mem::take(&mut in_verbatim_tag) => in_short_tag = true,
            _ if !byte.is_ascii_graphic() => (in_short_tag, in_verbatim_tag) = (false, false),
            _ => (),
        }
        previous = byte;
    }
    commas
}

/// The first syntax error, up to the depth at which reading stops anyway: the parser is quadratic in the depth.
fn first_error(text: &[u8]) -> Option<Error> {
    let mut events = Events::with_final_break(text);
    let mut depth = 0;
    while depth <= 2 * DEPTH_MAX {
        let parsed = std::panic::catch_unwind(AssertUnwindSafe(|| events.parser.parse())).ok()?;
        match parsed.map(|event| event.data) {
            Err(error) => return Some(error),
            Ok(EventData::StreamEnd) => break,
            Ok(EventData::SequenceStart { .. } | EventData::MappingStart { .. }) => depth += 1,
            Ok(EventData::SequenceEnd | EventData::MappingEnd) => depth -= 1,
            Ok(_) => (),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads all events without the protection against panics.
    fn parse(text: &[u8]) {
        let mut events = Events::of(text);
        while events.parser.parse().is_ok_and(|event| event.data != EventData::StreamEnd) {}
    }

    #[test]
    fn no_cut_off_document_panics_the_library() {
        let text = "%TAG !e! tag:e,1:\n---\n? &a \"x\\n\\u00e4\\\n  y\"\n: !e!t%20 'ü''s'\nb: |+2 # c\n   x\n\nc: >-\n x\r\n\
                    d: [*a, {e: !<f,g> h}, ? i : j]\n...\n";
        (0..=text.len()).for_each(|len| parse(&text.as_bytes()[..len]));
    }

    #[test]
    fn no_short_text_panics_the_library() {
        let signs = ["[", "]", "{", ",", "!", "!<a>", "?", ": ", "|\n ", "\"", "\\", "a"];
        for number in 0..signs.len().pow(4) {
            let text: String = (0..4).map(|place| signs[number / signs.len().pow(place) % signs.len()]).collect();
            parse(text.as_bytes());
        }
    }
}
