//! The syntax of nginx's configuration, as snippets have it.

use std::iter::Peekable;
use std::str::Chars;

/// An `if` in a `location`.
const DEPTH_MAX: usize = 2;

#[derive(Debug, PartialEq)]
pub struct Directive {
    pub name: String,
    pub arguments: Vec<String>,
    pub block: Option<Vec<Directive>>,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum SyntaxError {
    #[error("a quote, a brace or a semicolon is missing")]
    Incomplete,
    #[error("unexpected {0}")]
    Unexpected(char),
    #[error("blocks are nested more than {DEPTH_MAX} deep")]
    TooDeep,
}

type Input<'a> = Peekable<Chars<'a>>;

pub fn parse(text: &str) -> Result<Vec<Directive>, SyntaxError> {
    block(&mut text.chars().peekable(), 0)
}

/// Reads up to the closing brace, or at depth 0 to the end.
fn block(input: &mut Input<'_>, depth: usize) -> Result<Vec<Directive>, SyntaxError> {
    if depth > DEPTH_MAX {
        return Err(SyntaxError::TooDeep);
    }

    let mut directives = Vec::new();
    let mut words: Vec<String> = Vec::new();
    while let Some(next) = input.next() {
        match next {
            '#' => while input.next_if(|it| *it != '\n').is_some() {},
            '}' if depth > 0 && words.is_empty() => return Ok(directives),
            ';' | '{' if !words.is_empty() => {
                let block = (next == '{').then(|| block(input, depth + 1)).transpose()?;
                let name = words.remove(0);
                directives.push(Directive { name, arguments: std::mem::take(&mut words), block });
            }
            ';' | '{' | '}' => return Err(SyntaxError::Unexpected(next)),
            '"' | '\'' => words.push(quoted(input, next)?),
            _ if next.is_ascii_whitespace() => (),
            _ => words.push(word(input, next)),
        }
    }
    if depth == 0 && words.is_empty() { Ok(directives) } else { Err(SyntaxError::Incomplete) }
}

fn quoted(input: &mut Input<'_>, quote: char) -> Result<String, SyntaxError> {
    let mut text = String::new();
    loop {
        match input.next().ok_or(SyntaxError::Incomplete)? {
            next if next == quote => return Ok(text),
            next => push(&mut text, next, input),
        }
    }
}

fn word(input: &mut Input<'_>, first: char) -> String {
    let mut text = String::new();
    push(&mut text, first, input);
    // The brace of `${name}` opens no block.
    while let Some(next) =
        input.next_if(|it| !it.is_ascii_whitespace() && *it != ';' && (*it != '{' || text.ends_with('$')))
    {
        push(&mut text, next, input);
    }
    text
}

/// Other escapes than these keep their backslash, for expressions.
fn push(text: &mut String, next: char, input: &mut Input<'_>) {
    if next != '\\' {
        return text.push(next);
    }
    match input.next() {
        Some(literal @ ('"' | '\'' | '\\')) => text.push(literal),
        Some('n') => text.push('\n'),
        Some('r') => text.push('\r'),
        Some('t') => text.push('\t'),
        other => text.extend(std::iter::once('\\').chain(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(directives: &[Directive]) -> String {
        let line = |it: &Directive| {
            let end = it.block.as_ref().map_or(";".into(), |block| format!("{{{}}}", show(block)));
            format!("{}|{}{end}", it.name, it.arguments.join("|"))
        };
        directives.iter().map(line).collect()
    }

    #[test]
    fn words_end_where_nginx_ends_them() {
        for (text, expected) in [
            ("# deny all;\r\na 'b; c' \"d\\\"\" e#f;", "a|b; c|d\"|e#f;"),
            ("if ($a ~ \"x{2}\"){b ${c}d;}", "if|($a|~|x{2}|){b|${c}d;}"),
            (r"rewrite ^/a\.b\;$ /\\;", r"rewrite|^/a\.b\;$|/\;"),
        ] {
            assert_eq!(show(&parse(text).unwrap()), expected);
        }
    }

    #[test]
    fn broken_text_is_refused() {
        for text in ["a", "a 'b;", "a { b;", "a { b }", "}", ";", &"a {".repeat(10_000)] {
            assert!(parse(text).is_err(), "{text:.20}");
        }
    }
}
