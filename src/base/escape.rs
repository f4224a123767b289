//! Escaped bytes: `%2F` in URLs, `\040` in `/proc/mounts`.

/// Percent-encodes everything except unreserved characters and `:`.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' => escaped.push(byte.into()),
            other => escaped.push_str(&format!("%{other:02X}")),
        }
    }
    escaped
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
