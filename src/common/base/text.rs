//! Decodes text files: UTF-8, UTF-16 and UTF-32, with or without a byte order mark.
//!
//! PowerShell and Notepad write UTF-16. Without a byte order mark, the encoding is detected by its zero bytes, as YAML
//! and JSON specify: their first character is ASCII.

use std::borrow::Cow;
use std::io;
use std::path::Path;

const MARK: char = '\u{feff}';

/// A file that is not text in a supported encoding.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: byte 0x{byte:02x} is not valid UTF-8; save the file as UTF-8")]
pub struct NotText {
    line: usize,
    byte: u8,
}

/// Reads the text file at `path`.
pub fn read(path: &Path) -> io::Result<String> {
    decode_file(&std::fs::read(path)?)
}

/// Decodes the content of a text file.
pub fn decode_file(bytes: &[u8]) -> io::Result<String> {
    decode(bytes).map(Cow::into_owned).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Decodes text, without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let not_text = |valid: usize, bytes: &[u8]| NotText {
        line: 1 + bytes[..valid].iter().filter(|byte| **byte == b'\n').count(),
        byte: bytes[valid],
    };
    match to_utf8(bytes) {
        Cow::Borrowed(bytes) => {
            std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| not_text(error.valid_up_to(), bytes))
        }
        Cow::Owned(bytes) => String::from_utf8(bytes)
            .map(Cow::Owned)
            .map_err(|error| not_text(error.utf8_error().valid_up_to(), error.as_bytes())),
    }
}

/// Converts UTF-16 and UTF-32 to UTF-8 and removes a byte order mark. Other bytes are returned unchanged, valid or not.
pub fn to_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => Cow::Borrowed(rest),
        [0xFF, 0xFE, 0, 0, ..] | [(1..), 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0, 0, 0xFE, 0xFF, ..] | [0, 0, 0, (1..), ..] => utf32(bytes, u32::from_be_bytes),
        [0xFF, 0xFE, ..] | [(1..), 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xFE, 0xFF, ..] | [0, (1..), ..] => utf16(bytes, u16::from_be_bytes),
        _ => Cow::Borrowed(bytes),
    }
}

/// `text` with at most `bytes_max` of its bytes, and `...` in place of the rest.
pub fn abbreviate(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("{}...", &text[..text.floor_char_boundary(bytes_max)]))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Cow<'_, [u8]> {
    let units = bytes.chunks(2).map(|pair| match pair {
        [a, b] => unit([*a, *b]),
        _ => 0xDC00, // an odd byte at the end: decodes to a replacement character
    });
    joined(char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)))
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Cow<'_, [u8]> {
    let character = |unit: u32| char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER);
    joined(
        bytes.chunks(4).map(|four| four.try_into().map_or(char::REPLACEMENT_CHARACTER, |four| character(unit(four)))),
    )
}

fn joined(characters: impl Iterator<Item = char>) -> Cow<'static, [u8]> {
    let mut characters = characters.peekable();
    characters.next_if_eq(&MARK);
    Cow::Owned(characters.collect::<String>().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_encodings_are_detected() {
        for text in ["a: ü😀\r\n", "x", "{}"] {
            let marked = format!("{MARK}{text}");
            for text in [text, &marked] {
                let utf16: Vec<u16> = text.encode_utf16().collect();
                let utf32: Vec<u32> = text.chars().map(u32::from).collect();
                for bytes in [
                    text.as_bytes().to_vec(),
                    utf16.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
                    utf16.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
                    utf32.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
                    utf32.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
                ] {
                    assert_eq!(decode(&bytes).unwrap(), text.trim_start_matches(MARK), "{bytes:?}");
                }
            }
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"a").unwrap(), "a");
    }

    #[test]
    fn legacy_encodings_are_refused_with_a_line_number() {
        let error = decode(b"a: 1\r\nb: caf\xe9\r\n").unwrap_err();
        assert_eq!(error.to_string(), "line 2: byte 0xe9 is not valid UTF-8; save the file as UTF-8");
    }

    #[test]
    fn invalid_utf16_is_replaced() {
        assert_eq!(decode(&[0xFF, 0xFE, b'a', 0, b'b']).unwrap(), "a\u{fffd}");
    }
}
