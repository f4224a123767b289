//! Parses the rule of a router, such as ``Host(`a`) && !Path(`/b`)``. It knows the grammar, but no matcher.

use std::collections::BTreeSet;

/// A rule of 500 hosts has about 15 KiB.
const RULE_BYTES_MAX: usize = 32 << 10;
/// Parentheses and negations within each other.
const DEPTH_MAX: usize = 32;

#[derive(Debug, PartialEq)]
pub enum Term {
    All(Vec<Term>),
    Any(Vec<Term>),
    Not(Box<Term>),
    /// The name is in lower case, and there is at least one argument.
    Call(String, Vec<String>),
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum SyntaxError {
    #[error("the rule is longer than {RULE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the rule is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("expected {expected} at byte {offset} of the rule")]
    Expected { expected: &'static str, offset: usize },
}

struct Parser<'a> {
    rule: &'a str,
    rest: &'a str,
}

pub fn parse(rule: &str) -> Result<Term, SyntaxError> {
    if rule.len() > RULE_BYTES_MAX {
        return Err(SyntaxError::TooLong);
    }
    let mut parser = Parser { rule, rest: rule };
    let term = parser.any(0)?;
    if parser.rest.trim_start().is_empty() { Ok(term) } else { Err(parser.expected("&& or ||")) }
}

/// Returns the arguments of all matchers with this name, also from a rule that is invalid elsewhere.
pub fn arguments_of(rule: &str, matcher: &str) -> BTreeSet<String> {
    let lower = rule.to_ascii_lowercase();
    let mut found = BTreeSet::new();
    let mut parser = Parser { rule: &lower, rest: &lower };
    while let Some((_, rest)) = parser.rest.split_once(matcher) {
        parser.rest = rest;
        let mut has_more = parser.eat("(");
        while has_more && let Ok(argument) = parser.string() {
            found.insert(argument);
            has_more = parser.eat(",");
        }
    }
    found
}

impl Parser<'_> {
    fn any(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        let mut terms = vec![self.all(depth)?];
        while self.eat("||") {
            terms.push(self.all(depth)?);
        }
        Ok(if terms.len() == 1 { terms.remove(0) } else { Term::Any(terms) })
    }

    fn all(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        let mut terms = vec![self.operand(depth)?];
        while self.eat("&&") {
            terms.push(self.operand(depth)?);
        }
        Ok(if terms.len() == 1 { terms.remove(0) } else { Term::All(terms) })
    }

    fn operand(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        if depth > DEPTH_MAX {
            return Err(SyntaxError::TooDeep);
        }
        if self.eat("!") {
            return Ok(Term::Not(Box::new(self.operand(depth + 1)?)));
        }
        if self.eat("(") {
            let term = self.any(depth + 1)?;
            return self.expect(")").map(|()| term);
        }
        self.call()
    }

    fn call(&mut self) -> Result<Term, SyntaxError> {
        let end = self.rest.find(|it: char| !it.is_ascii_alphabetic()).unwrap_or(self.rest.len());
        if end == 0 {
            return Err(self.expected("a matcher"));
        }
        let name;
        (name, self.rest) = self.rest.split_at(end);

        self.expect("(")?;
        let mut arguments = vec![self.string()?];
        // Rules are expressions of Go, which allows a comma after the last argument.
        while self.eat(",") && !self.rest.trim_start().starts_with(')') {
            arguments.push(self.string()?);
        }
        self.expect(")")?;
        Ok(Term::Call(name.to_ascii_lowercase(), arguments))
    }

    fn string(&mut self) -> Result<String, SyntaxError> {
        let text = if self.eat("`") {
            let (text, rest) = self.rest.split_once('`').ok_or_else(|| self.expected("a closing `"))?;
            self.rest = rest;
            text.to_owned()
        } else if self.eat("\"") {
            self.quoted()?
        } else {
            return Err(self.expected("a text between ` or \""));
        };
        if text.is_empty() { Err(self.expected("a text that is not empty")) } else { Ok(text) }
    }

    fn quoted(&mut self) -> Result<String, SyntaxError> {
        let mut text = String::new();
        let mut chars = self.rest.chars();
        loop {
            match chars.next() {
                Some('"') => break,
                Some('\\') => match chars.next() {
                    Some(escaped @ ('"' | '\\')) => text.push(escaped),
                    _ => return Err(self.expected("only the escapes \\\\ and \\\"")),
                },
                Some(other) => text.push(other),
                None => return Err(self.expected("a closing \"")),
            }
        }
        self.rest = chars.as_str();
        Ok(text)
    }

    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).inspect(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &'static str) -> Result<(), SyntaxError> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn expected(&self, expected: &'static str) -> SyntaxError {
        SyntaxError::Expected { expected, offset: self.rule.len() - self.rest.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(term: &Term) -> String {
        let joined = |terms: &[Term], with| terms.iter().map(shown).collect::<Vec<_>>().join(with);
        match term {
            Term::All(terms) => format!("({})", joined(terms, " and ")),
            Term::Any(terms) => format!("({})", joined(terms, " or ")),
            Term::Not(term) => format!("not {}", shown(term)),
            Term::Call(name, arguments) => format!("{name}:{}", arguments.join("+")),
        }
    }

    #[test]
    fn and_binds_more_tightly_than_or() {
        for (rule, expected) in [
            ("Host(`a`) || Host(`b`) && !Path(`/c`)", "(host:a or (host:b and not path:/c))"),
            (" (HOST( `a`,\"b\\\\.\", ) ||\n host(`(`))&&Method(`GET`)\n", "((host:a+b\\. or host:() and method:GET)"),
        ] {
            assert_eq!(shown(&parse(rule).unwrap()), expected);
        }
    }

    #[test]
    fn a_mistake_is_named_with_its_place() {
        for (rule, expected) in [
            ("", "expected a matcher at byte 0"),
            ("Host('a')", "expected a text between ` or \" at byte 5"),
            ("Host(`a`) & Path(`/`)", "expected && or || at byte 10"),
            ("(Host(`a`)", "expected ) at byte 10"),
            ("Host(``)", "not empty"),
            (&"!(".repeat(10_000), "more than 32 levels"),
            (&"Host(`a`)||".repeat(10_000), "longer than 32768 bytes"),
        ] {
            let message = parse(rule).unwrap_err().to_string();
            assert!(message.contains(expected), "{rule:.40}: {message}");
        }
    }

    #[test]
    fn the_hosts_of_an_invalid_rule_are_found() {
        let hosts = arguments_of("Host(`A`, `b`) & HostRegexp(`c`) || host(\"d\"", "host");
        assert_eq!(Vec::from_iter(hosts), ["a", "b", "d"]);
    }
}
