//! Names with fixed addresses, as in `/etc/hosts` and CoreDNS's `hosts`. Pure.

use std::collections::HashMap;
use std::net::IpAddr;

use super::zone::{Answer, Data, Lookup, Record, Records};
use super::{in_zone, reversed};

#[derive(Clone, Debug)]
pub struct Hosts {
    by_name: HashMap<String, Vec<IpAddr>>,
    by_address: HashMap<IpAddr, Vec<String>>,
    pub ttl_secs: u32,
    pub has_reverse: bool,
    /// Zones in which unknown names fall through. Elsewhere they are NXDOMAIN.
    pub falls_through: Vec<String>,
}

impl Default for Hosts {
    fn default() -> Self {
        Self {
            by_name: HashMap::new(),
            by_address: HashMap::new(),
            ttl_secs: 3600,
            has_reverse: true,
            falls_through: Vec::new(),
        }
    }
}

impl Hosts {
    /// Adds a line of a hosts file: an address and its names.
    pub fn add(&mut self, address: &str, names: &[impl AsRef<str>]) -> Result<(), String> {
        let ip: IpAddr = address.parse().map_err(|_| format!("{address:?} is not an IP address"))?;
        if names.is_empty() {
            return Err(format!("{address} has no name"));
        }
        for name in names {
            let name = name.as_ref().trim_end_matches('.').to_lowercase();
            let addresses = self.by_name.entry(name.clone()).or_default();
            if !addresses.contains(&ip) {
                addresses.push(ip);
            }
            if !name.starts_with("*.") {
                self.by_address.entry(ip).or_default().push(name);
            }
        }
        Ok(())
    }

    /// Resolves `name`; `None` falls through.
    pub fn answer(&self, name: &str, qtype: Lookup) -> Option<Answer> {
        let data: Option<Vec<Data>> = match reversed(name) {
            Some(ip) => self.by_address.get(&ip).filter(|_| self.has_reverse).map(|names| {
                let wanted = names.iter().filter(|_| qtype.wants(Lookup::Ptr));
                wanted.map(|name| Data::Ptr(name.clone())).collect()
            }),
            None => self
                .addresses(name)
                .map(|ips| ips.iter().filter(|ip| qtype.wants_address(**ip)).map(|ip| Data::from(*ip)).collect()),
        };
        match data {
            Some(data) => {
                let answers = data.into_iter().map(|data| Record { name: name.into(), data }).collect();
                Some(Answer::Known(Records { answers, ttl_secs: Some(self.ttl_secs), ..Records::default() }))
            }
            None if self.falls_through.iter().any(|zone| in_zone(name, zone)) => None,
            None => Some(Answer::NoSuchName),
        }
    }

    fn addresses(&self, name: &str) -> Option<&Vec<IpAddr>> {
        let any = || self.by_name.get(&format!("*.{}", name.split_once('.')?.1));
        self.by_name.get(name).or_else(any)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(hosts: &Hosts, name: &str, qtype: Lookup) -> String {
        match hosts.answer(name, qtype) {
            None => "elsewhere".into(),
            Some(Answer::Known(records)) => {
                let data = records.answers.iter().map(|record| format!("{:?}", record.data));
                data.collect::<Vec<_>>().join(" ")
            }
            Some(other) => format!("{other:?}"),
        }
    }

    #[test]
    fn forward_and_reverse_lookups_resolve() {
        let mut hosts = Hosts::default();
        hosts.add("192.0.2.1", &["Nas.lan", "nas"]).unwrap();
        hosts.add("2001:db8::1", &["nas.lan."]).unwrap();
        hosts.add("192.0.2.9", &["*.apps.lan"]).unwrap();
        assert_eq!(resolve(&hosts, "nas.lan", Lookup::A), "A(192.0.2.1)");
        assert_eq!(resolve(&hosts, "nas.lan", Lookup::Aaaa), "Aaaa(2001:db8::1)");
        assert_eq!(
            (resolve(&hosts, "nas", Lookup::Aaaa), resolve(&hosts, "nas", Lookup::Txt)),
            (String::new(), String::new())
        );
        assert_eq!(resolve(&hosts, "x.apps.lan", Lookup::A), "A(192.0.2.9)");
        assert_eq!(resolve(&hosts, "1.2.0.192.in-addr.arpa", Lookup::Ptr), r#"Ptr("nas.lan") Ptr("nas")"#);
        let reverse = format!("1{}8.b.d.0.1.0.0.2.ip6.arpa", ".0".repeat(23) + ".");
        assert_eq!(resolve(&hosts, &reverse, Lookup::Ptr), r#"Ptr("nas.lan")"#);
        assert!(hosts.add("nas", &["x"]).is_err() && hosts.add("192.0.2.1", &[""; 0]).is_err());
    }

    #[test]
    fn unknown_names_fall_through_in_the_listed_zones() {
        let mut hosts = Hosts::default();
        hosts.add("192.0.2.1", &["nas.lan"]).unwrap();
        assert_eq!(resolve(&hosts, "tv.lan", Lookup::A), "NoSuchName");
        hosts.falls_through = vec!["lan".into()];
        assert_eq!(
            (resolve(&hosts, "tv.lan", Lookup::A), resolve(&hosts, "x.org", Lookup::A)),
            ("elsewhere".into(), "NoSuchName".into())
        );
    }
}
