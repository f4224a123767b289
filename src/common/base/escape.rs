//! Escaped bytes: `%2F` in URLs, `\040` in `/proc/mounts`.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
pub use percent_encoding::percent_encode_byte as encode_byte;

/// Percent-encodes everything except unreserved characters and `:`.
pub fn escape(text: &str) -> String {
    encode(text, ":")
}

/// Percent-encodes everything except letters, digits, `-._~` and the characters in `plain`.
pub fn encode(text: &str, plain: &str) -> String {
    encode_unless(text, |c| c.is_ascii_alphanumeric() || "-._~".contains(c) || plain.contains(c))
}

/// Percent-encodes a part of a header's name. That includes capitals, since names lose their case.
pub fn encode_header_name(text: &str) -> String {
    encode_unless(text, |c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-._~!#$&'*+^`|".contains(c))
}

/// Percent-encodes everything except the ASCII characters that are plain.
pub fn encode_unless(text: &str, is_plain: impl Fn(char) -> bool) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte.is_ascii() && is_plain(byte.into()) {
            true => encoded.push(byte.into()),
            false => encoded.push_str(encode_byte(byte)),
        }
    }
    encoded
}

/// Percent-decodes. Invalid escapes are kept, and invalid UTF-8 is replaced.
pub fn decode(text: &str) -> Cow<'_, str> {
    if text.contains('%') { percent_decode_str(text).decode_utf8_lossy() } else { text.into() }
}

/// Decodes a name or a value of a query, where `+` is a space.
pub fn decode_query(text: &str) -> String {
    decode(&text.replace('+', " ")).into_owned()
}

/// `None` if an escape or the resulting UTF-8 is invalid.
pub fn decode_strict(text: &str) -> Option<Cow<'_, str>> {
    // Each valid escape turns three bytes into one.
    let saved = 2 * text.matches('%').count();
    percent_decode_str(text).decode_utf8().ok().filter(|decoded| decoded.len() + saved == text.len())
}

/// Replaces every `mark` followed by `digits` digits in base `radix` by the byte that they encode. Invalid escapes are
/// kept.
pub fn unescape(text: &str, mark: u8, digits: usize, radix: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let number = tail.get(..digits).filter(|_| *first == mark).and_then(|digits| std::str::from_utf8(digits).ok());
        match number.filter(|text| !text.starts_with('+')).and_then(|text| u8::from_str_radix(text, radix).ok()) {
            Some(byte) => {
                out.push(byte);
                rest = &tail[digits..];
            }
            None => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_name_keeps_its_case() {
        let sent = encode_header_name("a.io/Kä%").to_ascii_lowercase();
        assert_eq!(decode_strict(&sent).unwrap(), "a.io/Kä%");
    }

    #[test]
    fn invalid_percent_escapes_are_kept_or_refused() {
        for (text, kept) in [("%41%", "A%"), ("%+1", "%+1"), ("%ff", "\u{fffd}")] {
            assert_eq!(decode(text), kept);
            assert_eq!(decode_strict(text), None);
        }
    }

    #[test]
    fn only_valid_escapes_are_decoded() {
        for (text, mark, digits, radix, wanted) in [
            ("a%26b%2", b'%', 2, 16, "a&b%2"),
            ("100%zz%+1", b'%', 2, 16, "100%zz%+1"),
            (r"/a\040b\134c", b'\\', 3, 8, r"/a b\c"),
            (r"\777", b'\\', 3, 8, r"\777"),
        ] {
            assert_eq!(unescape(text, mark, digits, radix), wanted.as_bytes());
        }
    }
}
