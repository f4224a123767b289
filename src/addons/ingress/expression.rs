//! Regular expressions of routes, with limits for the time to compile and to match them.

use skiff_object::regexp::{Regexp, SyntaxError};

/// The limit of Gateway API for the values of headers.
const TEXT_BYTES_MAX: usize = 4096;
/// Instructions of one expression. `/api(/|$)(.*)` has about 40, `[^/]{1,255}` 3,300.
const SIZE_MAX: u64 = 10_000;
/// What a class of Unicode characters counts as. Folding its case takes milliseconds.
const WIDE_CLASS_SIZE: u64 = 2000;

pub struct Expression {
    regexp: Regexp,
    /// See [`literal_start`]. Most requests differ in it, and do not run the expression.
    start: Box<str>,
    text: Box<str>,
    anchor: Anchor,
    size: u64,
}

/// Which part of a text has to match.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Anchor {
    /// Its start, in any case, like a location of ingress-nginx.
    Start,
    Whole,
    Anywhere,
}

#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    #[error("the expression is longer than {TEXT_BYTES_MAX} bytes")]
    TooLong,
    #[error("the expression has too many classes of Unicode characters")]
    TooWide,
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
}

/// The steps that matching may still take for one request, counted for the worst case.
#[derive(Clone, Copy)]
pub struct Budget(Option<u64>);

impl Expression {
    pub fn compile(text: &str, anchor: Anchor) -> Result<Self, CompileError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(CompileError::TooLong);
        }
        let size_max = SIZE_MAX.checked_sub(wide_classes(text) * WIDE_CLASS_SIZE).ok_or(CompileError::TooWide)?;

        let pattern = match anchor {
            Anchor::Start => format!("(?i)^(?:{text})"),
            Anchor::Whole => format!("^(?:{text})$"),
            Anchor::Anywhere => text.to_owned(),
        };
        let (regexp, size) = Regexp::limited(&pattern, size_max)?;
        Ok(Self { regexp, start: literal_start(text, anchor).into(), text: text.into(), anchor, size })
    }

    /// What parsing `text` costs, in the unit of [`Self::size`], also if it turns out to be invalid.
    pub(crate) fn parsing_cost(text: &str) -> u64 {
        (50 + text.len() as u64 / 4 + wide_classes(text) * WIDE_CLASS_SIZE).min(2 * SIZE_MAX)
    }

    /// The text and anchor of an expression that matches the same in any case. `None` if this one does.
    pub(crate) fn ignoring_case(&self) -> Option<(String, Anchor)> {
        (self.anchor != Anchor::Start).then(|| (format!("(?i){}", self.text), self.anchor))
    }

    pub fn start(&self) -> &str {
        &self.start
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// False without running the expression if that could exceed the budget.
    pub fn matches(&self, text: &str, budget: &mut Budget) -> bool {
        has_start(text, &self.start) && budget.spend(self.cost(text)) && self.regexp.is_match(text)
    }

    /// The groups of a match. The caller has spent its [`Self::cost`].
    pub fn groups<'t>(&self, text: &'t str) -> Option<Vec<&'t str>> {
        self.regexp.groups(text)
    }

    /// Returns the leftmost match, or `None` without running the expression if that could exceed the budget.
    pub fn find<'t>(&self, text: &'t str, budget: &mut Budget) -> Option<&'t str> {
        budget.spend(self.cost(text)).then(|| self.regexp.find(text))?
    }

    /// Returns the offset and the groups of each match, as far as the budget reaches.
    pub(crate) fn all_groups<'t>(&self, text: &'t str, budget: &mut Budget) -> Vec<(usize, Vec<&'t str>)> {
        let mut all = Vec::new();
        let mut matches = self.regexp.find_all(text);
        // One pass finds a match, and another its groups.
        while budget.spend(2 * self.cost(text))
            && let Some(whole) = matches.next()
        {
            let offset = whole.as_ptr().addr() - text.as_ptr().addr();
            let searched = if all.is_empty() { text } else { &text[offset..] };
            let groups = self.regexp.groups(searched).filter(|groups| groups[0] == whole);
            all.push((offset, groups.unwrap_or_else(|| vec![whole])));
        }
        all
    }

    pub(crate) fn cost(&self, text: &str) -> u64 {
        self.size * text.len() as u64
    }
}

impl Budget {
    /// For a thread that serves other clients too: a few milliseconds.
    pub(crate) const SHARED_THREAD: Self = Self(Some(250_000));
    /// About half a second.
    pub(crate) const OWN_THREAD: Self = Self(Some(50_000_000));

    /// Returns whether the budget had that many steps. If not, it stays exceeded.
    pub(crate) fn spend(&mut self, steps: u64) -> bool {
        self.0 = self.0.and_then(|left| left.checked_sub(steps));
        self.0.is_some()
    }

    /// If so, a match may have been missed, and no result can be used.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.is_none()
    }
}

/// What every match of an expression starts with, for [`has_start`]. The expression need not be valid.
pub fn literal_start(text: &str, anchor: Anchor) -> String {
    let mut start = String::new();
    if (anchor == Anchor::Anywhere && !text.starts_with('^')) || may_alternate(text) {
        return start;
    }

    let mut chars = text.strip_prefix('^').unwrap_or(text).chars();
    while let Some(next) = chars.next() {
        match next {
            '\\' => match chars.next().filter(char::is_ascii_punctuation) {
                Some(escaped) => start.push(escaped),
                None => break,
            },
            // These can make the last character optional.
            '*' | '?' | '{' | '+' => {
                start.pop();
                break;
            }
            '(' | ')' | '[' | '^' | '$' | '\u{80}'.. => break,
            literal => start.push(literal),
        }
    }
    start
}

/// Whether `text` begins with `start`, in any case, where `.` stands for any character.
pub fn has_start(text: &str, start: &str) -> bool {
    let mut chars = text.chars();
    start.chars().all(|wanted| chars.next().is_some_and(|it| wanted == '.' || it.eq_ignore_ascii_case(&wanted)))
}

/// Whether there may be a `|` outside of all groups.
fn may_alternate(text: &str) -> bool {
    // These hide brackets in ways that the loop does not follow.
    if ["\\Q", "[:", "[]", "[^]", "(?#"].iter().any(|part| text.contains(part)) {
        return text.contains('|');
    }

    let mut depth = 0;
    let mut is_in_class = false;
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match next {
            '\\' => _ = chars.next(),
            '[' | ']' => is_in_class = next == '[',
            _ if is_in_class => (),
            '(' => depth += 1,
            // A `)` without a `(` closes the group that anchors the expression.
            '|' | ')' if depth == 0 => return true,
            ')' => depth -= 1,
            _ => (),
        }
    }
    false
}

/// Counts Unicode properties, and ranges that can end above ASCII.
fn wide_classes(text: &str) -> u64 {
    let is_wide = |pair: &&[u8]| matches!(pair, [b'\\', b'p' | b'P'] | [b'-', 0x80..=0xff]);
    (text.as_bytes().windows(2).filter(is_wide).count() + text.matches("-\\x{").count()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_literal_start_is_common_to_all_matches() {
        for (text, expected) in [
            ("/private/(?!health).*", "/private/"),
            ("^/a\\-b(/|$)", "/a-b"),
            ("/.well-known/\\d", "/.well-known/"),
            ("/users?/", "/user"),
            ("/a[|(]", "/a"),
            ("/a|/b", ""),
            ("/a[(]|/b", ""),
            ("/a[](]|/b", ""),
            ("/a\\(|/b", ""),
            ("/a)?(", ""),
        ] {
            assert_eq!(literal_start(text, Anchor::Start), expected, "{text}");
        }
        assert_eq!(literal_start("/a", Anchor::Anywhere), "");
    }

    #[test]
    fn costly_expressions_are_refused() {
        for text in [".{1000}".to_owned(), "a".repeat(5000), "\\pL".repeat(6), "[ -\u{10ffff}]".repeat(6)] {
            assert!(Expression::compile(&text, Anchor::Start).is_err(), "{text:.20}");
        }
    }

    #[test]
    fn no_nesting_overflows_the_stack() {
        for (open, close) in [("(", ")*"), ("(a|b", ")*")] {
            let compiles = |depth| {
                Expression::compile(&format!("{}a{}", open.repeat(depth), close.repeat(depth)), Anchor::Start).is_ok()
            };
            assert!(matches!([499].into_iter().chain(1..120).filter(|depth| compiles(*depth)).count(), 25..=100));
        }
    }
}
