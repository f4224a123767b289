//! Parses the ConfigMap `coredns-custom` of k3s. Pure.
//!
//! `NAME.override` holds directives for the default block, `NAME.server` further server blocks. The CoreDNS plugins
//! `forward`, `hosts`, `rewrite`, `template`, `cache` and `log` are supported. Anything else is ignored with a [`Warning`].

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use super::cache::Rules;
use super::corefile::{self, Directive};
use super::hosts::Hosts;
use super::rewrite::Rewrite;
use super::template::Template;
use super::{PORT, in_zone};
use skiff_object::{Tree, TreePath};

/// Namespace and name of the ConfigMap.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "coredns-custom");
/// Where CoreDNS finds the ConfigMap's other keys as files.
const FILES: &str = "/etc/coredns/custom/";
/// Plugins that are ignored silently: built in or unnecessary.
const IGNORED_PLUGINS: &[&str] =
    &["errors", "health", "ready", "prometheus", "reload", "loop", "loadbalance", "bufsize", "minimal"];
const DEFAULT_CACHE_SECS: u32 = 30;

#[derive(Clone, Debug)]
pub struct Config {
    /// The default block.
    pub main: Block,
    pub others: Vec<Block>,
}

/// A server block: the settings of some zones.
#[derive(Clone, Debug, Default)]
pub struct Block {
    /// In lower case and without the final dot; an empty one is the root.
    pub zones: Vec<String>,
    pub rewrites: Vec<Rewrite>,
    pub templates: Vec<Template>,
    pub hosts: Vec<Hosts>,
    pub forwards: Vec<Forward>,
    pub cache: Option<Rules>,
    pub log: Option<Log>,
}

/// Upstream servers for the names below `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    pub from: String,
    pub except: Vec<String>,
    pub to: Vec<Target>,
    pub only_tcp: bool,
    pub policy: Policy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Server(SocketAddr),
    /// The host's name servers.
    ResolvConf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Random,
    Sequential,
}

/// Which answers are logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    pub zones: Vec<String>,
    /// `success`, `denial`, `error`; all if there are none.
    pub classes: Vec<String>,
}

impl Log {
    pub(crate) fn is_for(&self, name: &str, class: &str) -> bool {
        let is_named = self.zones.is_empty() || self.zones.iter().any(|zone| in_zone(name, zone));
        is_named && (self.classes.is_empty() || self.classes.iter().any(|known| known == class))
    }
}

/// An ignored setting and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub key: String,
    pub line: usize,
    pub why: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.key, self.why),
            line => write!(f, "{}, line {line}: {}", self.key, self.why),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        let cache = Some(Rules::up_to(DEFAULT_CACHE_SECS));
        Self { main: Block { zones: vec![String::new()], cache, ..Block::default() }, others: Vec::new() }
    }
}

impl Config {
    /// The block with the longest zone that contains the name.
    pub(crate) fn place_of(&self, name: &str) -> Option<usize> {
        let zones =
            self.others.iter().enumerate().flat_map(|(at, block)| block.zones.iter().map(move |zone| (at, zone)));
        let fitting = zones.filter(|(_, zone)| in_zone(name, zone));
        fitting.max_by_key(|(_, zone)| zone.len()).map(|(at, _)| at)
    }
}

impl Forward {
    pub(crate) fn is_for(&self, name: &str) -> bool {
        in_zone(name, &self.from) && !self.except.iter().any(|zone| in_zone(name, zone))
    }
}

/// Parses the ConfigMap, or returns the defaults without one.
pub fn read(config_map: Option<&Tree>) -> (Config, Vec<Warning>) {
    let data = config_map.and_then(|map| map.map("data")).into_iter().flatten();
    let data: Vec<(String, String)> =
        data.map(|(key, text)| (key.to_string(), text.as_str().unwrap_or_default().to_owned())).collect();
    parse(&data)
}

/// Reads the data of the ConfigMap, sorted by key.
pub fn parse(data: &[(String, String)]) -> (Config, Vec<Warning>) {
    let mut reader = Reader { data, key: "", line: 0, files: BTreeSet::new(), warnings: Vec::new() };
    let mut config = Config::default();
    for (key, text) in data {
        let is_override = key.ends_with(".override");
        if !is_override && !key.ends_with(".server") {
            continue;
        }
        (reader.key, reader.line) = (key.as_str(), 0);
        match corefile::parse(text) {
            Err(wrong) => {
                reader.line = wrong.line;
                reader.warn(wrong.why);
            }
            Ok(directives) if is_override => {
                directives.iter().for_each(|one| reader.apply(one, &mut config.main, true))
            }
            Ok(blocks) => config.others.extend(blocks.iter().filter_map(|block| reader.server(block))),
        }
    }
    for (key, _) in data {
        if !key.ends_with(".override") && !key.ends_with(".server") && !reader.files.contains(key) {
            (reader.key, reader.line) = (key.as_str(), 0);
            reader.warn("key ignored: not *.override, *.server or a file used by the hosts plugin");
        }
    }
    (config, reader.warnings)
}

struct Reader<'a> {
    data: &'a [(String, String)],
    key: &'a str,
    line: usize,
    /// Keys that were read as files.
    files: BTreeSet<String>,
    warnings: Vec<Warning>,
}

impl Reader<'_> {
    fn warn(&mut self, why: impl Into<String>) {
        self.warnings.push(Warning { key: self.key.to_owned(), line: self.line, why: why.into() });
    }

    /// `ZONE… { … }`
    fn server(&mut self, directive: &Directive) -> Option<Block> {
        self.line = directive.line;
        let names = directive.words.iter().map(|word| word.trim_end_matches(',')).filter(|word| !word.is_empty());
        let zones = match parse_zones(names) {
            Ok(zones) if zones.contains(&String::new()) => {
                self.warn("the root zone already has a server block: use a key that ends in .override");
                return None;
            }
            Ok(zones) => zones,
            Err(why) => {
                self.warn(why);
                return None;
            }
        };
        let mut block = Block { zones, ..Block::default() };
        directive.block.iter().for_each(|one| self.apply(one, &mut block, false));
        Some(block)
    }

    fn apply(&mut self, directive: &Directive, block: &mut Block, is_main: bool) {
        self.line = directive.line;
        let done = match directive.name() {
            "forward" => self.forward(directive).map(|forward| block.forwards.extend(forward)),
            "hosts" => self.hosts(directive, &block.zones, is_main).map(|hosts| block.hosts.push(hosts)),
            "rewrite" => Rewrite::read(directive).map(|rule| block.rewrites.push(rule)),
            "template" => Template::read(directive, &block.zones).map(|template| block.templates.push(template)),
            "cache" => self.cache(directive).map(|rules| block.cache = rules),
            "log" => self.log(directive).map(|log| block.log = Some(log)),
            name if IGNORED_PLUGINS.contains(&name) => Ok(()),
            name => Err(format!(
                "the plugin {name} is not supported, only forward, hosts, rewrite, template, cache and log"
            )),
        };
        if let Err(why) = done {
            self.line = directive.line;
            self.warn(why);
        }
    }

    /// `forward FROM TO… { … }`; `None` without a usable server.
    fn forward(&mut self, directive: &Directive) -> Result<Option<Forward>, String> {
        let [from, to @ ..] = directive.args() else { return Err("forward requires a zone and servers".into()) };
        let mut forward =
            Forward { from: zone(from)?, except: Vec::new(), to: Vec::new(), only_tcp: false, policy: Policy::Random };
        for target in to {
            match read_target(target) {
                Ok(target) => forward.to.push(target),
                Err(why) => self.warn(why),
            }
        }
        for option in &directive.block {
            self.line = option.line;
            match (option.name(), option.args()) {
                ("except", names) => forward.except.extend(parse_zones(names)?),
                ("force_tcp", _) => forward.only_tcp = true,
                ("policy", [policy]) if policy == "sequential" => forward.policy = Policy::Sequential,
                // Options for CoreDNS's connection reuse and health checks.
                (
                    "policy"
                    | "prefer_udp"
                    | "expire"
                    | "max_fails"
                    | "health_check"
                    | "max_concurrent"
                    | "max_idle_conns"
                    | "max_connect_attempts"
                    | "read_timeout",
                    _,
                ) => (),
                (name, _) => self.warn(format!("forward: the option {name} is not supported")),
            }
        }
        Ok((!forward.to.is_empty()).then_some(forward))
    }

    /// `hosts [FILE [ZONE…]] { … }`. The default block always falls through, so that cluster names resolve.
    fn hosts(&mut self, directive: &Directive, zones: &[String], is_main: bool) -> Result<Hosts, String> {
        let mut hosts = Hosts::default();
        let data = self.data;
        if let [file, ..] = directive.args() {
            let key = file.strip_prefix(FILES).unwrap_or(file);
            match data.iter().find(|(known, _)| known == key) {
                Some((key, text)) => {
                    self.files.insert(key.clone());
                    for line in text.lines() {
                        let line = line.split('#').next().unwrap_or_default();
                        self.host(&mut hosts, &line.split_whitespace().collect::<Vec<_>>());
                    }
                }
                None if file == "/etc/hosts" => (),
                None => return Err(format!("hosts: the file {file} is not a key of this ConfigMap")),
            }
        }
        if is_main {
            hosts.falls_through = vec![String::new()];
        }
        for line in &directive.block {
            self.line = line.line;
            match (line.name(), line.args()) {
                ("fallthrough", []) => hosts.falls_through = zones.to_vec(),
                ("fallthrough", some) => hosts.falls_through.extend(parse_zones(some)?),
                ("ttl", [secs]) => hosts.ttl_secs = number("ttl", secs)?,
                ("no_reverse", _) => hosts.has_reverse = false,
                ("reload", _) => (),
                _ => self.host(&mut hosts, &line.words),
            }
        }
        Ok(hosts)
    }

    fn host(&mut self, hosts: &mut Hosts, words: &[impl AsRef<str>]) {
        if let [address, names @ ..] = words
            && let Err(why) = hosts.add(address.as_ref(), names)
        {
            self.warn(format!("hosts: {why}"));
        }
    }

    /// `cache [TTL] [ZONE…] { … }`; `None` if it disables caching.
    fn cache(&mut self, directive: &Directive) -> Result<Option<Rules>, String> {
        let ttl = directive.args().first().filter(|word| word.bytes().all(|byte| byte.is_ascii_digit()));
        let mut rules = match ttl {
            Some(secs) => Rules::up_to(number("TTL", secs)?),
            None => Rules { denial_max: 1800, ..Rules::up_to(3600) },
        };
        if directive.args().len() > usize::from(ttl.is_some()) {
            self.warn("cache: zones are not supported: all names of the block are cached");
        }
        let mut entries = 0;
        for option in &directive.block {
            self.line = option.line;
            match (option.name(), option.args()) {
                (kind @ ("success" | "denial"), [capacity, times @ ..]) => {
                    entries += number("the capacity", capacity)? as usize;
                    let (max, min) = match kind {
                        "success" => (&mut rules.success_max, &mut rules.success_min),
                        _ => (&mut rules.denial_max, &mut rules.denial_min),
                    };
                    for (place, secs) in [max, min].into_iter().zip(times) {
                        *place = number("TTL", secs)?;
                    }
                }
                ("servfail", [span]) => rules.failure = seconds(span)?.min(300),
                ("serve_stale", args) => {
                    rules.stale = args.first().map_or(Ok(3600), |span| seconds(span))?;
                }
                ("disable", [kind]) if kind == "success" => rules.success_max = 0,
                ("disable", [kind]) if kind == "denial" => rules.denial_max = 0,
                ("prefetch" | "keepttl", _) => (),
                (name, _) => self.warn(format!("cache: the option {name} is not supported in this form")),
            }
        }
        if entries > 0 {
            rules.entries_max = entries.min(100_000);
        }
        Ok((rules.success_max > 0 || rules.denial_max > 0).then_some(rules))
    }

    /// `log [NAME…] [FORMAT] { class … }`
    fn log(&mut self, directive: &Directive) -> Result<Log, String> {
        let (formats, names): (Vec<_>, Vec<_>) = directive.args().iter().partition(|word| word.contains(['{', ' ']));
        if formats.iter().any(|format| !matches!(format.as_str(), "{common}" | "{combined}")) {
            self.warn("log: formats are not supported: queries are logged in skiff's log format");
        }
        let mut log = Log { zones: parse_zones(names)?, classes: Vec::new() };
        for option in &directive.block {
            match option.name() {
                "class" => log.classes.extend(option.args().iter().filter(|class| *class != "all").cloned()),
                name => return Err(format!("log: the option {name} is not supported")),
            }
        }
        Ok(log)
    }
}

pub(super) fn parse_zones(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<String>, String> {
    names.into_iter().map(|name| zone(name.as_ref())).collect()
}

/// Reads a zone such as `example.org`, `example.org:53`, `dns://.` or `10.0.0.0/8`.
fn zone(text: &str) -> Result<String, String> {
    let plain = match text.split_once("://") {
        Some(("dns", rest)) => rest,
        Some((scheme, _)) => return Err(format!("{text}: {scheme} is not served, only dns")),
        None => text,
    };
    let plain = match plain.rsplit_once(':') {
        Some((name, port)) if port.parse() == Ok(PORT) => name,
        Some((_, port)) => return Err(format!("{text}: port {port} is not served, only {PORT}")),
        None => plain,
    };
    if let Some((address, length)) = plain.split_once('/') {
        let parts: Vec<&str> = address.split('.').collect();
        let kept = match length {
            "8" => 1,
            "16" => 2,
            "24" => 3,
            _ => return Err(format!("{text}: want a network of /8, /16 or /24")),
        };
        let reversed: Vec<&str> = parts.iter().take(kept).rev().copied().collect();
        return Ok(format!("{}.in-addr.arpa", reversed.join(".")));
    }
    Ok(plain.trim_end_matches('.').to_lowercase())
}

/// Parses an upstream: an address with an optional port, or `/etc/resolv.conf`.
fn read_target(text: &str) -> Result<Target, String> {
    let plain = match text.split_once("://") {
        Some(("dns", rest)) => rest,
        Some((scheme, _)) => return Err(format!("forward: ignoring {text}: {scheme} is not supported")),
        None => text,
    };
    if plain.ends_with("resolv.conf") {
        return Ok(Target::ResolvConf);
    }
    let with_port = plain.parse::<SocketAddr>();
    let server = with_port.or_else(|_| plain.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT)));
    server.map(Target::Server).map_err(|_| format!("forward: {text:?} is not a valid name server address"))
}

fn number(what: &str, text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| format!("{what}: {text:?} is not a number"))
}

/// Parses a duration such as `5s`, `1h` or `30`.
fn seconds(text: &str) -> Result<u32, String> {
    let nanos = skiff_object::time::go_duration(text)
        .or_else(|why| text.parse().map(|secs: i64| secs.saturating_mul(1_000_000_000)).map_err(|_| why))?;
    Ok(u32::try_from(nanos / 1_000_000_000).unwrap_or_default())
}

#[cfg(test)]
#[path = "config_tests.rs"]
mod tests;
