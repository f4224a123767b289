//! CoreDNS's `rewrite name` rules. Pure.
//!
//! Rules match lower-case names with the final dot, as in CoreDNS.

use regex_automata::meta::{Builder, Config, Regex};

use super::corefile::Directive;

/// Size limit of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub struct Rewrite {
    /// Whether later rules apply too.
    continues: bool,
    from: Match,
    to: String,
}

#[derive(Clone, Debug)]
enum Match {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Substring(String),
    Pattern(Regex),
}

/// Rewrites `name`; `None` if no rule applies. Input and output have no final dot.
pub fn rewritten(rules: &[Rewrite], name: &str) -> Option<String> {
    let mut current = format!("{name}.");
    for rule in rules {
        if let Some(other) = rule.apply(&current) {
            current = other.to_lowercase();
            if !rule.continues {
                break;
            }
        }
    }
    let current = current.trim_end_matches('.');
    (current != name).then(|| current.to_owned())
}

impl Rewrite {
    /// Parses `rewrite [continue|stop] name …`, inline or as a block. Names in responses are always restored.
    pub fn read(directive: &Directive) -> Result<Self, String> {
        let mut words: Vec<&str> = directive.args().iter().map(String::as_str).collect();
        for line in &directive.block {
            words.extend(line.words.iter().map(String::as_str));
        }
        let continues = words.first() == Some(&"continue");
        if matches!(words.first(), Some(&("continue" | "stop"))) {
            words.remove(0);
        }
        let rest = match words.as_slice() {
            ["name", rest @ ..] => rest,
            [field, ..] => return Err(format!("rewrite {field} is not supported, only rewrite name")),
            [] => return Err("rewrite requires a field to rewrite".into()),
        };
        let (kind, from, to, answer) = match rest {
            [from, to] => ("exact", *from, *to, &[][..]),
            [kind, from, to, answer @ ..] => (*kind, *from, *to, answer),
            _ => return Err("rewrite name requires two names".into()),
        };
        if answer.contains(&"value") {
            return Err("rewrite name: answer value is not supported".into());
        }
        let from = match kind {
            "exact" => Match::Exact(full(from)),
            "prefix" => Match::Prefix(full(from)),
            "suffix" => Match::Suffix(full(from)),
            "substring" => Match::Substring(full(from)),
            "regex" => Match::Pattern(compiled(from)?),
            other => {
                return Err(format!("rewrite name {other}: want exact, prefix, suffix, substring or regex"));
            }
        };
        Ok(Self { continues, from, to: full(to) })
    }

    fn apply(&self, name: &str) -> Option<String> {
        match &self.from {
            Match::Exact(from) => (name == from).then(|| self.to.clone()),
            Match::Prefix(from) => name.strip_prefix(from.as_str()).map(|rest| format!("{}{rest}", self.to)),
            Match::Suffix(from) => name.strip_suffix(from.as_str()).map(|rest| format!("{rest}{}", self.to)),
            Match::Substring(from) => name.contains(from.as_str()).then(|| name.replace(from.as_str(), &self.to)),
            Match::Pattern(from) => {
                let mut groups = from.create_captures();
                from.captures(name, &mut groups);
                let texts = groups.iter().map(|span| span.map_or("", |span| &name[span.range()]));
                let fill = |text: String, (number, group): (usize, &str)| text.replace(&format!("{{{number}}}"), group);
                groups.is_match().then(|| texts.enumerate().fold(self.to.clone(), fill))
            }
        }
    }
}

pub(super) fn compiled(pattern: &str) -> Result<Regex, String> {
    // Names are short, so precompiled automata are not worth their memory.
    let config = Config::new().nfa_size_limit(Some(PATTERN_BYTES_MAX)).hybrid(false).dfa(false);
    let built = Builder::new().configure(config).build(pattern);
    built.map_err(|error| format!("{pattern:?} is not a valid regular expression: {error}"))
}

fn full(name: &str) -> String {
    let name = name.to_lowercase();
    if name.ends_with('.') { name } else { name + "." }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::corefile::parse;

    fn apply_rules(rules: &str, name: &str) -> String {
        let rules: Result<Vec<Rewrite>, String> = parse(rules).unwrap().iter().map(Rewrite::read).collect();
        match rules {
            Ok(rules) => rewritten(&rules, name).unwrap_or_else(|| "-".into()),
            Err(why) => why,
        }
    }

    #[test]
    fn names_are_rewritten() {
        assert_eq!(
            apply_rules("rewrite name Shop.example.com web.shop.svc.cluster.local", "shop.example.com"),
            "web.shop.svc.cluster.local"
        );
        assert_eq!(apply_rules("rewrite name a.b c.d", "x.a.b"), "-");
        assert_eq!(
            apply_rules("rewrite name suffix .schmoogle.com. .google.com.", "www.schmoogle.com"),
            "www.google.com"
        );
        assert_eq!(apply_rules("rewrite name substring east.a. west.b", "x.east.a"), "x.west.b");
        let regex = "rewrite stop {\n name regex (.*)-(us-west-1)\\.example\\.org\\.$ {1}.service.{2}.consul\n answer name (.*) {1}\n}";
        assert_eq!(apply_rules(regex, "ftp-us-west-1.example.org"), "ftp.service.us-west-1.consul");
    }

    #[test]
    fn rewriting_stops_at_the_first_match_without_continue() {
        let rules = |first: &str| format!("rewrite {first} name a b\nrewrite name b c");
        assert_eq!((apply_rules(&rules("stop"), "a"), apply_rules(&rules("continue"), "a")), ("b".into(), "c".into()));
    }

    #[test]
    fn unsupported_rules_are_reported() {
        assert!(apply_rules("rewrite type ANY HINFO", "a").contains("rewrite type is not supported"));
        assert!(apply_rules("rewrite name regex ( x", "a").contains("is not a valid regular expression"));
        assert!(apply_rules("rewrite name near a b", "a").contains("near"));
    }
}
