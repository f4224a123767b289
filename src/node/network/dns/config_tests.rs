//! Tests with typical ConfigMaps of k3s users.

use super::*;
use crate::dns::rewrite::rewritten;
use crate::dns::zone::{Answer, Lookup};

fn read(data: &[(&str, &str)]) -> (Config, String) {
    let data: Vec<(String, String)> = data.iter().map(|(key, text)| ((*key).into(), (*text).into())).collect();
    let (config, warnings) = parse(&data);
    (config, warnings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
}

fn server(address: &str) -> Target {
    Target::Server(address.parse().unwrap())
}

#[test]
fn overrides_change_the_default_block() {
    let (config, warnings) = read(&[(
        "my.override",
        "log\nforward corp.example 10.1.0.1 10.1.0.2:5353 {\n  policy sequential\n  except dmz.corp.example\n}\ncache 10\n\
         rewrite name shop.example web.shop.svc.cluster.local\nhosts {\n  192.0.2.7 nas nas.lan\n}",
    )]);
    assert_eq!(warnings, "");
    let main = &config.main;
    assert_eq!(main.forwards[0].to, [server("10.1.0.1:53"), server("10.1.0.2:5353")]);
    assert!(main.forwards[0].is_for("a.corp.example") && !main.forwards[0].is_for("x.dmz.corp.example"));
    assert_eq!(main.cache.as_ref().unwrap().success_max, 10);
    assert_eq!(rewritten(&main.rewrites, "shop.example").unwrap(), "web.shop.svc.cluster.local");
    assert!(matches!(main.hosts[0].answer("nas", Lookup::A), Some(Answer::Known(_))));
    assert!(main.hosts[0].answer("other", Lookup::A).is_none(), "the cluster's names still exist");
    assert_eq!(main.log, Some(Log { zones: Vec::new(), classes: Vec::new() }));
}

#[test]
fn a_server_block_applies_to_its_zones() {
    let (config, warnings) = read(&[
        (
            "a.server",
            "example.com:53, 10.2.0.0/16 {\n errors\n cache 30\n forward . 10.0.0.1\n}\nsub.example.com {\n hosts /etc/coredns/custom/my.hosts\n}",
        ),
        ("my.hosts", "192.0.2.1 a.sub.example.com # one\n\n"),
    ]);
    assert_eq!(warnings, "");
    assert_eq!(config.others[0].zones, ["example.com", "2.10.in-addr.arpa"]);
    let places = ["www.example.com", "a.sub.example.com", "9.1.2.10.in-addr.arpa", "example.org"];
    assert_eq!(places.map(|name| config.place_of(name)), [Some(0), Some(1), Some(0), None]);
    let hosts = &config.others[1].hosts[0];
    assert!(matches!(hosts.answer("a.sub.example.com", Lookup::A), Some(Answer::Known(_))));
    assert_eq!(hosts.answer("b.sub.example.com", Lookup::A), Some(Answer::NoSuchName));
    assert!(config.others[1].cache.is_none() && config.main.cache.is_some());
}

#[test]
fn unsupported_settings_are_reported_and_skipped() {
    let (config, warnings) = read(&[
        (
            "a.override",
            "autopath @kubernetes\nforward . tls://9.9.9.9 1.1.1.1\ncache {\n  serve_stale 1h\n  success 10 60\n}",
        ),
        ("b.server", "example.com:5353 {\n}\n. {\n}"),
        ("c.server", "example.org {"),
        ("Corefile", ".:53 {}"),
    ]);
    let wanted = "\
a.override, line 1: the plugin autopath is not supported, only forward, hosts, rewrite, template, cache and log
a.override, line 2: forward: ignoring tls://9.9.9.9: tls is not supported
b.server, line 1: example.com:5353: port 5353 is not served, only 53
b.server, line 3: the root zone already has a server block: use a key that ends in .override
c.server, line 1: the block is not closed
Corefile: key ignored: not *.override, *.server or a file used by the hosts plugin";
    assert_eq!(warnings, wanted);
    assert_eq!(config.main.forwards[0].to, [server("1.1.1.1:53")]);
    let cache = config.main.cache.unwrap();
    assert_eq!((cache.stale, cache.success_max, cache.denial_max, cache.entries_max), (3600, 60, 1800, 10));
}

#[test]
fn the_default_caches_and_forwards_to_the_hosts_servers() {
    let (config, warnings) = read(&[]);
    assert_eq!((warnings.as_str(), config.main.forwards.len(), config.place_of("a.b")), ("", 0, None));
    assert_eq!(config.main.cache, Some(Rules::up_to(30)));
}
