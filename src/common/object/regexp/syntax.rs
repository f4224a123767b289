//! A parser of Go's syntax (RE2 with Perl extensions), with Go's limits and error messages.

use regex_syntax::hir::{Capture, Class, ClassUnicode, Dot, Hir, HirKind, Look, Repetition};

use super::class::{self, Members};

/// The maximum product of nested repetition counts.
const REPEAT_MAX: u32 = 1000;
const DEPTH_MAX: u32 = 1000;
/// The largest program in instructions, each some ten bytes.
const SIZE_MAX: u64 = 3 << 20;

/// Why a pattern is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {reason}: `{part}`")]
pub struct SyntaxError {
    reason: &'static str,
    part: String,
}

impl SyntaxError {
    pub(crate) fn too_large(pattern: &str) -> Self {
        Self { reason: "expression too large", part: pattern.to_owned() }
    }
}

type Parsed<T> = Result<T, SyntaxError>;

fn fail<T>(reason: &'static str, part: &str) -> Parsed<T> {
    Err(SyntaxError { reason, part: part.to_owned() })
}

const BAD_RANGE: &str = "invalid character class range";
const BAD_ESCAPE: &str = "invalid escape sequence";
const BAD_FLAGS: &str = "invalid or unsupported Perl syntax";
const BAD_COUNT: &str = "invalid repeat count";

#[derive(Clone, Copy, Default)]
struct Flags {
    /// `i`
    fold: bool,
    /// `m`
    multi_line: bool,
    /// `s`
    dot_all: bool,
    /// `U`
    lazy: bool,
}

/// A piece's kind, for computing the depth: nested concatenations count as one level, as do nested alternations.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Literal,
    Concatenation,
    Alternation,
    Other,
}

/// A part of the expression that a repetition operator may follow.
struct Piece {
    hir: Hir,
    kind: Kind,
    /// The product of counted repetitions on the way to the innermost part.
    copies: u32,
    depth: u32,
}

impl Piece {
    fn joined(mut pieces: Vec<Self>, kind: Kind) -> Self {
        if pieces.len() == 1
            && let Some(only) = pieces.pop()
        {
            return only;
        }
        let is_literal = kind == Kind::Concatenation && pieces.iter().all(|piece| piece.kind == Kind::Literal);
        let depth = pieces.iter().map(|piece| piece.depth - u32::from(piece.kind == kind)).max().unwrap_or(0);
        let copies = pieces.iter().map(|piece| piece.copies).max().unwrap_or(1);
        let parts = pieces.into_iter().map(|piece| piece.hir).collect();
        let hir = if kind == Kind::Alternation { Hir::alternation(parts) } else { Hir::concat(parts) };
        match is_literal {
            true => Self { hir, kind: Kind::Literal, copies, depth: 1 },
            false => Self { hir, kind, copies, depth: depth + 1 },
        }
    }
}

/// An open group, or the whole expression.
#[derive(Default)]
struct Group {
    /// The flags to restore when it closes.
    outside: Flags,
    captures: bool,
    /// Its number, if its match is recorded.
    index: Option<u32>,
    alternatives: Vec<Piece>,
    pieces: Vec<Piece>,
}

impl Group {
    fn end_alternative(&mut self) {
        let pieces = std::mem::take(&mut self.pieces);
        self.alternatives.push(Piece::joined(pieces, Kind::Concatenation));
    }

    fn close(mut self) -> Piece {
        self.end_alternative();
        Piece::joined(self.alternatives, Kind::Alternation)
    }
}

struct Parser<'p> {
    whole: &'p str,
    flags: Flags,
    open: Vec<Group>,
    group: Group,
    /// The numbers that are left for recorded groups.
    indexes: std::ops::RangeInclusive<u32>,
}

/// The prefix of `from` that precedes its suffix `rest`.
fn up_to<'p>(from: &'p str, rest: &str) -> &'p str {
    &from[..from.len() - rest.len()]
}

/// The first character and the rest.
fn next(text: &str) -> Option<(char, &str)> {
    let mut chars = text.chars();
    chars.next().map(|c| (c, chars.as_str()))
}

/// Reads a pattern. Groups are not captured: only whole matches are asked for.
pub fn parse(pattern: &str) -> Parsed<Hir> {
    parse_with_groups(pattern, 0)
}

/// As [`parse`], but records the matches of the first `groups` groups.
pub fn parse_with_groups(pattern: &str, groups: u32) -> Parsed<Hir> {
    let mut parser = Parser {
        whole: pattern,
        flags: Flags::default(),
        open: Vec::new(),
        group: Group::default(),
        indexes: 1..=groups,
    };
    let mut rest = pattern;
    // The text from the repetition operator on, if one was just read.
    let mut last_repeat = None;
    while let Some((c, after)) = next(rest) {
        let before = rest;
        let repeated = last_repeat.take();
        rest = match c {
            '(' if after.starts_with('?') => parser.flags_or_group(rest)?,
            '(' => parser.open(true, after),
            ')' => parser.close(after)?,
            '|' => {
                parser.group.end_alternative();
                after
            }
            '^' => parser.look(if parser.flags.multi_line { Look::StartLF } else { Look::Start }, after),
            '$' => parser.look(if parser.flags.multi_line { Look::EndLF } else { Look::End }, after),
            '.' => {
                let dot = if parser.flags.dot_all { Dot::AnyChar } else { Dot::AnyCharExceptLF };
                parser.push(Hir::dot(dot), after)
            }
            '[' => parser.class(rest)?,
            '*' | '+' | '?' | '{' => match counts(c, after) {
                Some((counts, after)) => {
                    last_repeat = Some(before);
                    parser.repeat(counts, before, after, repeated)?
                }
                None => parser.literal(c.into(), after),
            },
            '\\' => parser.escape(rest)?,
            _ => parser.literal(c.into(), after),
        };
    }
    if !parser.open.is_empty() {
        return fail("missing closing )", pattern);
    }
    let hir = parser.group.close().hir;
    if size(&hir) > SIZE_MAX { Err(SyntaxError::too_large(pattern)) } else { Ok(hir) }
}

/// The minimum and maximum of a repetition operator, or `None` for a literal `{`. Numbers that are too large become
/// `u32::MAX`.
fn counts(operator: char, after: &str) -> Option<((u32, Option<u32>), &str)> {
    match operator {
        '*' => return Some(((0, None), after)),
        '+' => return Some(((1, None), after)),
        '?' => return Some(((0, Some(1)), after)),
        _ => (),
    }
    let (least, after) = number(after)?;
    let (greatest, after) = match after.strip_prefix(',') {
        None => (Some(least), after),
        Some(after) if after.starts_with('}') => (None, after),
        Some(after) => number(after).map(|(greatest, after)| (Some(greatest), after))?,
    };
    Some(((least, greatest), after.strip_prefix('}')?))
}

/// Leading zeros are not allowed.
fn number(text: &str) -> Option<(u32, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    (!digits.is_empty() && (digits == "0" || !digits.starts_with('0')))
        .then(|| (digits.parse().unwrap_or(u32::MAX), rest))
}

impl<'p> Parser<'p> {
    fn push(&mut self, hir: Hir, rest: &'p str) -> &'p str {
        self.group.pieces.push(Piece { hir, kind: Kind::Other, copies: 1, depth: 1 });
        rest
    }

    fn look(&mut self, look: Look, rest: &'p str) -> &'p str {
        self.push(Hir::look(look), rest)
    }

    fn literal(&mut self, character: u32, rest: &'p str) -> &'p str {
        let mut members = Members::default();
        members.add(character, character);
        let hir = Hir::class(Class::Unicode(members.finish(self.flags.fold)));
        self.group.pieces.push(Piece { hir, kind: Kind::Literal, copies: 1, depth: 1 });
        rest
    }

    fn open(&mut self, captures: bool, rest: &'p str) -> &'p str {
        let index = if captures { self.indexes.next() } else { None };
        let group = Group { outside: self.flags, captures, index, ..Group::default() };
        self.open.push(std::mem::replace(&mut self.group, group));
        rest
    }

    fn close(&mut self, rest: &'p str) -> Parsed<&'p str> {
        let Some(outer) = self.open.pop() else { return fail("unexpected )", self.whole) };
        let group = std::mem::replace(&mut self.group, outer);
        self.flags = group.outside;
        let (captures, index) = (group.captures, group.index);
        let mut piece = group.close();
        if let Some(index) = index {
            piece.hir = Hir::capture(Capture { index, name: None, sub: Box::new(piece.hir) });
        }
        self.add(if captures { Piece { kind: Kind::Other, depth: piece.depth + 1, ..piece } } else { piece })?;
        Ok(rest)
    }

    fn add(&mut self, piece: Piece) -> Parsed<()> {
        if piece.depth > DEPTH_MAX {
            return fail("expression nests too deeply", self.whole);
        }
        self.group.pieces.push(piece);
        Ok(())
    }

    /// Repeats the last piece. `before` begins with the operator, `repeated` with the one right before it.
    fn repeat(
        &mut self,
        (min, max): (u32, Option<u32>),
        before: &'p str,
        after: &'p str,
        repeated: Option<&'p str>,
    ) -> Parsed<&'p str> {
        let is_counted = before.starts_with('{');
        if is_counted && (min > REPEAT_MAX || max.is_some_and(|max| max > REPEAT_MAX || min > max)) {
            return fail(BAD_COUNT, up_to(before, after));
        }
        let (is_switched, after) = after.strip_prefix('?').map_or((false, after), |after| (true, after));
        if let Some(repeated) = repeated {
            return fail("invalid nested repetition operator", up_to(repeated, after));
        }
        let Some(piece) = self.group.pieces.pop() else {
            return fail("missing argument to repetition operator", up_to(before, after));
        };
        let copies = match max {
            Some(0) => 1,
            _ if !is_counted => piece.copies,
            _ => piece.copies.saturating_mul(max.unwrap_or(min).max(1)),
        };
        if copies > REPEAT_MAX && (min >= 2 || max.is_some_and(|max| max >= 2)) {
            return fail(BAD_COUNT, up_to(before, after));
        }
        let greedy = self.flags.lazy == is_switched;
        let hir = Hir::repetition(Repetition { min, max, greedy, sub: Box::new(piece.hir) });
        self.add(Piece { hir, kind: Kind::Other, copies, depth: piece.depth + 1 })?;
        Ok(after)
    }

    /// `(?flags)`, `(?flags:` or `(?P<name>`.
    fn flags_or_group(&mut self, from: &'p str) -> Parsed<&'p str> {
        let named = from.strip_prefix("(?P<").or_else(|| from.strip_prefix("(?<"));
        if let Some(named) = named.filter(|named| !named.is_empty()) {
            let Some(end) = named.find('>') else { return fail("invalid named capture", from) };
            let (name, rest) = (&named[..end], &named[end + 1..]);
            if name.is_empty() || !name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric()) {
                return fail("invalid named capture", up_to(from, rest));
            }
            return Ok(self.open(true, rest));
        }
        let mut flags = self.flags;
        let mut value = true;
        let mut is_complete = true; // no flag is missing after `-`
        let mut rest = &from[2..];
        while let Some((c, after)) = next(rest) {
            rest = after;
            match c {
                'i' => flags.fold = value,
                'm' => flags.multi_line = value,
                's' => flags.dot_all = value,
                'U' => flags.lazy = value,
                '-' if value => {
                    (value, is_complete) = (false, false);
                    continue;
                }
                ':' | ')' if is_complete => {
                    if c == ':' {
                        self.open(false, rest);
                    }
                    self.flags = flags;
                    return Ok(rest);
                }
                _ => return fail(BAD_FLAGS, up_to(from, rest)),
            }
            is_complete = true;
        }
        fail(BAD_FLAGS, from)
    }

    fn escape(&mut self, from: &'p str) -> Parsed<&'p str> {
        if let Some((c, rest)) = next(&from[1..]) {
            match c {
                'A' => return Ok(self.look(Look::Start, rest)),
                'z' => return Ok(self.look(Look::End, rest)),
                'b' => return Ok(self.look(Look::WordAscii, rest)),
                'B' => return Ok(self.look(Look::WordAsciiNegate, rest)),
                'C' => return fail(BAD_ESCAPE, up_to(from, rest)),
                'Q' => {
                    let (quoted, rest) = rest.split_once("\\E").unwrap_or((rest, ""));
                    for c in quoted.chars() {
                        self.literal(c.into(), rest);
                    }
                    return Ok(rest);
                }
                _ => (),
            }
        }
        if let Some((class, rest)) = named_class(from, self.flags.fold)? {
            return Ok(self.push(Hir::class(Class::Unicode(class)), rest));
        }
        let (character, rest) = escaped(from)?;
        Ok(self.literal(character, rest))
    }

    /// `[…]`
    fn class(&mut self, from: &'p str) -> Parsed<&'p str> {
        let fold = self.flags.fold;
        let negated = from[1..].starts_with('^');
        let mut rest = &from[1 + usize::from(negated)..];
        let first = rest;
        let mut members = Members::default();
        while !rest.starts_with(']') || rest.len() == first.len() {
            if let Some((name, after)) = rest.strip_prefix("[:").and_then(|named| named.split_once(":]")) {
                let Some(class) = class::posix(name, fold) else { return fail(BAD_RANGE, up_to(rest, after)) };
                members.add_class(&class);
                rest = after;
                continue;
            }
            if let Some((class, after)) = named_class(rest, fold)? {
                members.add_class(&class);
                rest = after;
                continue;
            }
            let range = rest;
            let (low, after) = class_character(rest, from)?;
            let is_range = after.len() > 1 && after.starts_with('-') && !after.starts_with("-]");
            let (high, after) = if is_range { class_character(&after[1..], from)? } else { (low, after) };
            if high < low {
                return fail(BAD_RANGE, up_to(range, after));
            }
            members.add(low, high);
            rest = after;
        }
        let mut class = members.finish(fold);
        if negated {
            class.negate();
        }
        Ok(self.push(Hir::class(Class::Unicode(class)), &rest[1..]))
    }
}

fn class_character<'p>(text: &'p str, class: &str) -> Parsed<(u32, &'p str)> {
    match next(text) {
        None => fail("missing closing ]", class),
        Some(('\\', _)) => escaped(text),
        Some((c, rest)) => Ok((c.into(), rest)),
    }
}

/// `\d`, `\p{Greek}` and their like; `None` where `text` begins with something else.
fn named_class(text: &str, fold: bool) -> Parsed<Option<(ClassUnicode, &str)>> {
    let Some((letter, after)) = text.strip_prefix('\\').and_then(next) else { return Ok(None) };
    if !matches!(letter, 'p' | 'P') {
        return Ok(class::perl(letter, fold).map(|class| (class, after)));
    }
    let (name, rest) = match next(after) {
        Some(('{', named)) => match named.split_once('}') {
            Some(split) => split,
            None => return fail(BAD_RANGE, text),
        },
        Some((_, rest)) => (up_to(after, rest), rest),
        None => ("", ""),
    };
    match class::unicode(name, letter == 'P', fold) {
        Some(class) => Ok(Some((class, rest))),
        None => fail(BAD_RANGE, up_to(text, rest)),
    }
}

/// The character that an escape sequence stands for.
fn escaped(text: &str) -> Parsed<(u32, &str)> {
    let Some((c, rest)) = next(&text[1..]) else { return fail("trailing backslash at end of expression", "") };
    let character = match c {
        'a' => 7,
        'f' => 12,
        'n' => 10,
        'r' => 13,
        't' => 9,
        'v' => 11,
        'x' => return hexadecimal(text, rest),
        '0'..='7' if c == '0' || rest.starts_with(|c| matches!(c, '0'..='7')) => {
            let digits = text[1..].bytes().take(3).take_while(|b| matches!(b, b'0'..=b'7')).count();
            let (octal, rest) = text[1..].split_at(digits);
            return Ok((u32::from_str_radix(octal, 8).unwrap_or_default(), rest));
        }
        c if c.is_ascii() && !c.is_ascii_alphanumeric() => c.into(),
        _ => return fail(BAD_ESCAPE, up_to(text, rest)),
    };
    Ok((character, rest))
}

/// `\xFF` or `\x{10FFFF}`, of which `digits` is what follows the `x`.
fn hexadecimal<'p>(text: &'p str, digits: &'p str) -> Parsed<(u32, &'p str)> {
    let Some(mut rest) = digits.strip_prefix('{') else {
        let mut chars = digits.chars();
        let pair = [chars.next(), chars.next()].map(|c| c.and_then(|c| c.to_digit(16)));
        return match pair {
            [Some(high), Some(low)] => Ok((high * 16 + low, chars.as_str())),
            _ => fail(BAD_ESCAPE, up_to(text, chars.as_str())),
        };
    };
    let mut character = None;
    while let Some((c, after)) = next(rest) {
        rest = after;
        let value = c.to_digit(16).map(|digit| character.unwrap_or(0) * 16 + digit);
        match (c, character) {
            ('}', Some(character)) => return Ok((character, rest)),
            _ if value.is_none_or(|value| value > char::MAX.into()) => break,
            _ => character = value,
        }
    }
    fail(BAD_ESCAPE, up_to(text, rest))
}

/// How many instructions the expression becomes, repetitions written out.
pub fn size(hir: &Hir) -> u64 {
    let all = |subs: &[Hir]| subs.iter().map(size).fold(1, u64::saturating_add);
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len() as u64,
        HirKind::Class(Class::Unicode(class)) if class.is_ascii() => 1,
        HirKind::Class(Class::Unicode(class)) => 8 + 2 * class.ranges().len() as u64,
        HirKind::Class(Class::Bytes(_)) => 1,
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            size(&repetition.sub).saturating_add(1).saturating_mul(copies.into())
        }
        HirKind::Capture(capture) => size(&capture.sub),
        HirKind::Concat(subs) | HirKind::Alternation(subs) => all(subs),
    }
}
