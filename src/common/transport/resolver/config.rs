//! `hosts` and `resolv.conf`, read as glibc reads them: a line that is not understood is skipped.
//!
//! The crate `resolv-conf` does not: it drops a server like `fe80::1%br-lan`, whose interface has a hyphen or a dot.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

// The limits of glibc.
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
const TIMEOUT_SECS_MAX: usize = 30;
const ATTEMPTS_MAX: usize = 5;

pub struct ResolvConf {
    /// Never empty.
    pub servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
    /// For one query to one server.
    pub timeout: Duration,
    pub attempts: usize,
    pub uses_edns: bool,
    pub uses_only_tcp: bool,
}

impl ResolvConf {
    /// The domain of `own_name`, the machine's host name, is the default search list.
    pub fn parse(text: &str, own_name: &str, dns_port: u16) -> Self {
        let mut config = Self {
            servers: Vec::new(),
            search: own_name.split_once('.').map(|(_, domain)| domain.to_owned()).into_iter().collect(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_edns: false,
            uses_only_tcp: false,
        };

        for mut words in lines(text) {
            match words.next() {
                Some("nameserver") => config.servers.extend(words.next().and_then(|it| socket_address(it, dns_port))),
                Some("search" | "domain") => config.search = words.map(str::to_owned).collect(),
                Some("options") => words.for_each(|option| config.set(option)),
                _ => (),
            }
        }

        config.servers.truncate(SERVERS_MAX);
        if config.servers.is_empty() {
            config.servers.push((Ipv4Addr::LOCALHOST, dns_port).into());
        }
        config
    }

    /// The absolute names to ask for, in their order.
    pub fn candidates(&self, host: &str) -> Vec<String> {
        // `127.1` and `0x7f000001` are obsolete spellings of addresses, not names.
        let label = last_label(host);
        let is_hexadecimal = label.strip_prefix("0x").is_some_and(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
        if is_hexadecimal || label.bytes().all(|byte| byte.is_ascii_digit()) {
            return Vec::new();
        }
        if host.ends_with('.') {
            return vec![host.to_owned()];
        }

        // systemd-resolved writes `search .` for an empty list.
        let domains = self.search.iter().map(|domain| domain.trim_matches('.')).filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = domains.map(|domain| format!("{host}.{domain}.")).collect();
        let position = if host.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, format!("{host}."));
        names
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<usize>()) {
            ("ndots", Ok(dots)) => self.ndots = dots.min(NDOTS_MAX),
            ("timeout", Ok(secs)) => self.timeout = Duration::from_secs(secs.clamp(1, TIMEOUT_SECS_MAX) as u64),
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, ATTEMPTS_MAX),
            ("edns0", _) => self.uses_edns = true,
            ("use-vc", _) => self.uses_only_tcp = true,
            _ => (),
        }
    }
}

/// The addresses that a hosts file has for `name`.
pub fn hosts_entries(text: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    let mut addresses = Vec::new();
    for mut words in lines(text) {
        let Some(address) = words.next() else { continue };
        if words.any(|alias| alias.trim_end_matches('.').eq_ignore_ascii_case(name))
            && let Ok(address) = address.parse()
            && !addresses.contains(&address)
        {
            addresses.push(address);
        }
    }
    addresses
}

/// `None` unless `text` is an IP address. A link-local one can name its interface, as in `fe80::1%eth0`.
pub fn socket_address(text: &str, port: u16) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, port));
    };
    let ip = ip.parse().ok()?;
    let scope = interface.parse().ok().or_else(|| nix::net::if_::if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(ip, port, 0, scope).into())
}

pub fn last_label(name: &str) -> &str {
    name.trim_end_matches('.').rsplit('.').next().unwrap_or(name)
}

/// The words of each line, without comments.
fn lines(text: &str) -> impl Iterator<Item = impl Iterator<Item = &str>> {
    text.split(['\n', '\r']).map(|line| line.split(['#', ';']).next().unwrap_or(line).split_ascii_whitespace())
}
