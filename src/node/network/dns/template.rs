//! CoreDNS's `template`: records that are made from the name in the query. Pure.
//!
//! Of Go's templates it knows the values that such records use, and no functions.

use regex_automata::meta::Regex;
use regex_automata::util::captures::Captures;

use super::config::parse_zones;
use super::corefile::Directive;
use super::in_zone;
use super::rewrite::compiled;
use super::zone::{Answer, Data, Record, Records};

const TTL_SECS_DEFAULT: u32 = 3_600;

#[derive(Clone, Debug)]
pub struct Template {
    /// A type's name, or `ANY`.
    kind: String,
    zones: Vec<String>,
    patterns: Vec<Regex>,
    answers: Vec<Vec<Piece>>,
    /// Other than NOERROR.
    error: Option<Answer>,
    /// Zones in which a name that no pattern matches goes on. Elsewhere it is SERVFAIL.
    falls_through: Vec<String>,
}

#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Name,
    Zone,
    Type,
    Match(usize),
    Group(String),
}

impl Template {
    /// Parses `template CLASS TYPE [ZONE…] { … }` in a block for `block_zones`.
    pub fn read(directive: &Directive, block_zones: &[String]) -> Result<Self, String> {
        let [class, kind, zones @ ..] = directive.args() else {
            return Err("template requires a class and a type".into());
        };
        if !["IN", "ANY"].contains(&class.to_uppercase().as_str()) {
            return Err(format!("template: the class {class} is not supported"));
        }
        let read_zones = |zones: &[String], default: &[String]| match zones {
            [] => Ok(default.to_vec()),
            zones => parse_zones(zones),
        };
        let mut template = Self {
            kind: kind.to_uppercase(),
            zones: read_zones(zones, block_zones)?,
            patterns: Vec::new(),
            answers: Vec::new(),
            error: None,
            falls_through: Vec::new(),
        };

        for option in &directive.block {
            match (option.name(), option.args()) {
                ("match", patterns) => {
                    for text in patterns {
                        template.patterns.push(compiled(text).map_err(|why| format!("template: {why}"))?);
                    }
                }
                ("answer", records) => {
                    for text in records {
                        template.answers.push(pieces(text)?);
                    }
                }
                ("rcode", [code]) => template.error = response_code(code)?,
                ("fallthrough", zones) => template.falls_through = read_zones(zones, &[String::new()])?,
                // Clients need neither, and an empty answer has an SOA record anyway.
                ("additional" | "authority" | "upstream", _) => (),
                (name, _) => return Err(format!("template: the option {name} is not supported")),
            }
        }
        Ok(template)
    }

    /// `None` if the query goes on to the next plugin.
    pub fn answer(&self, name: &str, kind: &str) -> Option<Answer> {
        let zone = self.zones.iter().filter(|zone| in_zone(name, zone)).max_by_key(|zone| zone.len())?;
        if self.kind != "ANY" && kind != "ANY" && self.kind != kind {
            return None;
        }
        let full_name = format!("{name}.");
        let captures = self.patterns.iter().find_map(|pattern| {
            let mut captures = pattern.create_captures();
            pattern.captures(&full_name, &mut captures);
            captures.is_match().then_some(captures)
        });
        if captures.is_none() && !self.patterns.is_empty() {
            return (!self.falls_through.iter().any(|zone| in_zone(name, zone))).then_some(Answer::Failed);
        }
        if let Some(error) = &self.error {
            return Some(error.clone());
        }

        let query = Query { name: &full_name, zone: &format!("{zone}."), kind, captures };
        let records = self.answers.iter().map(|pieces| record(&query.fill(pieces)));
        let Some(records) = records.collect::<Option<Vec<_>>>() else { return Some(Answer::Failed) };
        Some(match records.as_slice() {
            [(record @ Record { data: Data::Cname(target), .. }, _)] => {
                Answer::Alias { record: record.clone(), target: target.clone() }
            }
            _ => {
                let ttl_secs = records.iter().map(|(_, ttl)| *ttl).min();
                Answer::Known(Records {
                    answers: records.into_iter().map(|(record, _)| record).collect(),
                    ttl_secs,
                    ..Records::default()
                })
            }
        })
    }
}

struct Query<'a> {
    name: &'a str,
    zone: &'a str,
    kind: &'a str,
    captures: Option<Captures>,
}

impl Query<'_> {
    fn fill(&self, pieces: &[Piece]) -> String {
        let captured = |span: Option<regex_automata::Span>| span.map_or("", |span| &self.name[span.range()]);
        let text = pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text,
            Piece::Name => self.name,
            Piece::Zone => self.zone,
            Piece::Type => self.kind,
            Piece::Match(index) => captured(self.captures.as_ref().and_then(|all| all.get_group(*index))),
            Piece::Group(name) => captured(self.captures.as_ref().and_then(|all| all.get_group_by_name(name))),
        });
        text.collect()
    }
}

fn pieces(text: &str) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}").ok_or("template: {{ is not closed")?;
        let piece = match action.split_whitespace().collect::<Vec<_>>()[..] {
            [".Name"] => Some(Piece::Name),
            [".Zone"] => Some(Piece::Zone),
            [".Type"] => Some(Piece::Type),
            [".Class"] => Some(Piece::Text("IN".into())),
            ["index", ".Match", index] => index.parse().ok().map(Piece::Match),
            [value] => value.strip_prefix(".Group.").map(|name| Piece::Group(name.into())),
            _ => None,
        };
        pieces.extend([
            Piece::Text(before.into()),
            piece.ok_or_else(|| format!("template: {{{{{action}}}}} is not supported"))?,
        ]);
        rest = after;
    }
    pieces.push(Piece::Text(rest.into()));

    let is_known = |word: &str| ["A", "AAAA", "CNAME", "PTR", "SRV", "TXT"].contains(&word.to_uppercase().as_str());
    match text.split_whitespace().any(is_known) || text.contains(".Type") {
        true => Ok(pieces),
        false => Err("template: an answer must be an A, AAAA, CNAME, PTR, SRV or TXT record".into()),
    }
}

fn response_code(code: &str) -> Result<Option<Answer>, String> {
    match code.to_uppercase().as_str() {
        "NOERROR" => Ok(None),
        "NXDOMAIN" => Ok(Some(Answer::NoSuchName)),
        "SERVFAIL" => Ok(Some(Answer::Failed)),
        "REFUSED" => Ok(Some(Answer::Refused)),
        _ => Err(format!("template: the rcode {code} is not supported")),
    }
}

/// Parses `NAME [TTL] [IN] TYPE DATA`.
fn record(line: &str) -> Option<(Record, u32)> {
    let plain = |name: &str| name.trim_end_matches('.').to_owned();
    let mut words = line.split_whitespace().filter(|word| !word.eq_ignore_ascii_case("IN")).peekable();
    let name = plain(words.next()?);
    let ttl = words.next_if(|word| word.parse::<u32>().is_ok()).map_or(Ok(TTL_SECS_DEFAULT), str::parse).ok()?;
    let kind = words.next()?.to_uppercase();
    let data = match (kind.as_str(), words.collect::<Vec<_>>().as_slice()) {
        ("A", [ip]) => Data::A(ip.parse().ok()?),
        ("AAAA", [ip]) => Data::Aaaa(ip.parse().ok()?),
        ("CNAME", [target]) => Data::Cname(plain(target)),
        ("PTR", [target]) => Data::Ptr(plain(target)),
        ("SRV", [_, weight, port, target]) => {
            Data::Srv { port: port.parse().ok()?, weight: weight.parse().ok()?, target: plain(target) }
        }
        ("TXT", words) => Data::Txt(words.join(" ").trim_matches('"').to_owned()),
        _ => return None,
    };
    Some((Record { name, data }, ttl))
}
