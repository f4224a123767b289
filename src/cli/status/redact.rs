//! Removes secrets from text that goes into a bug report.
//!
//! This is for credentials that can be recognized. [`super::quotations`] removes the places where others may be.

pub const REDACTED: &str = "(redacted)";
/// The value after a name with such an end is a secret.
const SECRET_NAMES: [&str; 8] = ["token", "password", "passwd", "secret", "signature", "credential", "_key", "apikey"];

/// Removes the `known` secrets, PEM blocks, and words that look like credentials.
pub fn redact(text: &str, known: &[String]) -> String {
    let known = known.iter().filter(|secret| !secret.is_empty());
    let text = known.fold(without_pem(text), |text, secret| text.replace(secret, REDACTED));
    text.split_inclusive('\n').map(redact_line).collect()
}

fn without_pem(text: &str) -> String {
    let mut parts = text.split("-----BEGIN ");
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        kept += REDACTED;
        // Of a block without an end, nothing is kept.
        let after = part.split_once("-----END ").and_then(|(_, end)| end.split_once("-----"));
        kept.extend(after.map(|(_, after)| after));
    }
    kept
}

fn redact_line(line: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "\"'`,;=&?(){}[]<>\\".contains(c);
    let mut kept = String::with_capacity(line.len());
    let mut previous = String::new();
    let mut is_assigned = false;

    for piece in line.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let separator = &piece[word.len()..];
        // In JSON, a colon stands alone between two quotes.
        if word.is_empty() || word == ":" || word == "redacted" {
            is_assigned |= word == ":" || separator == "=";
            kept += piece;
            continue;
        }

        let is_value = is_assigned && SECRET_NAMES.iter().any(|name| previous.ends_with(name));
        let is_scheme = |word: &str| ["bearer", "basic"].iter().any(|scheme| word.eq_ignore_ascii_case(scheme));
        if is_value || is_scheme(&previous) || is_token(word) {
            kept += REDACTED;
        } else if let Some((scheme, host)) = word.split_once("://").and_then(without_user) {
            kept += &format!("{scheme}://{REDACTED}@{host}");
        } else {
            kept += word;
        }
        kept += separator;

        previous = word.trim_end_matches(':').to_ascii_lowercase();
        is_assigned = separator == "=" || word.ends_with(':');
    }
    kept
}

fn without_user<'a>((scheme, rest): (&'a str, &'a str)) -> Option<(&'a str, &'a str)> {
    let at = rest.split('/').next()?.rfind('@')?;
    Some((scheme, &rest[at + 1..]))
}

/// A join token, a JWT or a bootstrap token.
fn is_token(word: &str) -> bool {
    let is_part = |part: &str, len: usize| part.len() == len && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (word.contains("K10") && word.contains("::"))
        || (word.contains("eyJ") && word.contains('.'))
        || word.split_once('.').is_some_and(|(id, secret)| is_part(id, 6) && is_part(secret, 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed() {
        for (text, expected) in [
            ("joined with hush!", "joined with (redacted)!"),
            ("--token K10ab::server:x end", "--token (redacted) end"),
            ("abcdef.0123456789abcdef eyJhbG.eyJz.sig", "(redacted) (redacted)"),
            ("Authorization: Bearer abc\nnext", "Authorization: Bearer (redacted)\nnext"),
            ("GET https://me:pw@host/v2/a@sha256:1", "GET https://(redacted)@host/v2/a@sha256:1"),
            ("https://s3/a?X-Amz-Signature=abc&b=1", "https://s3/a?X-Amz-Signature=(redacted)&b=1"),
            (r#"{"password": "abc", "user":"me"}"#, r#"{"password": "(redacted)", "user":"me"}"#),
            ("DB_PASSWORD: abc", "DB_PASSWORD: (redacted)"),
            ("a -----BEGIN KEY-----\nabc\n-----END KEY----- b -----BEGIN KEY-----\ncut", "a (redacted) b (redacted)"),
        ] {
            assert_eq!(redact(text, &["hush".into(), String::new()]), expected);
        }
    }

    #[test]
    fn ordinary_lines_stay() {
        let line = "INFO skiff::store: rotated the token of größe key=\"pods/a\" url=https://h:1/v2/a@sha256:1\n";
        assert_eq!(redact(line, &[]), line);
    }
}
