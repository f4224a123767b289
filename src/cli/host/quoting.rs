//! Words as shells and systemd read them.

use anyhow::{Result, bail, ensure};

/// For a shell.
pub fn quote(word: impl AsRef<std::ffi::OsStr>) -> String {
    format!("'{}'", word.as_ref().to_string_lossy().replace('\'', r"'\''"))
}

/// For an environment file, which both shells and systemd read.
pub fn quote_value(value: &str) -> String {
    format!("\"{}\"", escape(value, &['\\', '"', '$', '`']))
}

/// For `ExecStart`, where systemd expands `$` and `%`.
pub fn quote_for_unit(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "_./:=,@+-".contains(c)) {
        return word.to_owned();
    }
    format!("\"{}\"", escape(word, &['\\', '"']).replace('$', "$$").replace('%', "%%"))
}

fn escape(text: &str, special: &[char]) -> String {
    text.chars().flat_map(|c| special.contains(&c).then_some('\\').into_iter().chain([c])).collect()
}

/// systemd drops a value with a control character, and a line break would end an argument.
pub fn refuse_control(what: &str, value: &str) -> Result<()> {
    let is_plain = !value.chars().any(|c| c.is_control() && c != '\t');
    ensure!(is_plain, "{what} contains a line break or another control character");
    Ok(())
}

/// Splits at blanks and removes quotes as a shell does, but expands nothing.
pub fn split_words(text: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut open_quote = None;

    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (open_quote, c) {
            (None, ' ' | '\t' | '\n' | '\r') => words.extend(word.take()),
            (None, '\'' | '"') => {
                open_quote = Some(c);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == c => open_quote = None,
            (None | Some('"'), '\\') => match chars.next() {
                None | Some('\n') => (),
                // Within double quotes, a backslash stays unless it protects something.
                Some(next) if open_quote.is_some() && !"\"\\$`".contains(next) => {
                    word.get_or_insert_default().extend(['\\', next]);
                }
                Some(next) => word.get_or_insert_default().push(next),
            },
            _ => word.get_or_insert_default().push(c),
        }
    }

    if open_quote.is_some() {
        bail!("a quote is not closed");
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: [&str; 8] = ["", "a  b", "$HOME", "it's", "\"q\"", r"b\s\\", "`id`", " é\t"];

    #[test]
    fn quoted_words_are_read_back_as_they_were() {
        assert_eq!(split_words(&WORDS.map(quote).join(" ")).unwrap(), WORDS);
        assert_eq!(split_words(&WORDS.map(quote_value).join("\n")).unwrap(), WORDS);
    }

    #[test]
    fn backslashes_follow_the_rules_of_a_shell() {
        assert_eq!(split_words("a\\ b \\\n \"c\\d\\$\" 'e\\'").unwrap(), ["a b", r"c\d$", r"e\"]);
        assert!(split_words("a 'b").is_err());
    }
}
