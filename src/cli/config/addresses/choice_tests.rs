//! Which address a node takes, and when it moves.

use super::*;

const LAN: &str = "eth0 192.0.2.5/24 via=192.0.2.1";
/// This is the same interface while a VPN has replaced the default route.
const BARE_LAN: &str = "eth0 192.0.2.5/24";

/// Each line has an interface, an address and marks. The marks `internet` and `server` name the kernel's sources.
fn situation(lines: &[&str]) -> Situation {
    let mut situation = Situation { survey: Survey::default(), to_internet: Vec::new(), to_server: None };
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        let has = |mark: &str| words.contains(&mark);
        let link = lines.iter().position(|other| other.split(' ').next() == Some(words[0])).unwrap() as u32;
        let network: ipnet::IpNet = words[1].parse().unwrap();
        let states = [
            ("deprecated", AddressState::Deprecated),
            ("tentative", AddressState::Tentative),
            ("temporary", AddressState::Temporary),
            ("duplicate", AddressState::Duplicate),
        ];

        situation.survey.addresses.push(LocalAddress {
            network,
            state: states.iter().find(|(mark, _)| has(mark)).map_or(AddressState::Preferred, |(_, state)| *state),
            link,
            interface: words[0].into(),
            is_up: true,
            has_carrier: !has("unplugged"),
            has_neighbours: !has("pointopoint"),
        });
        if let Some(gateway) = words.iter().find_map(|word| word.strip_prefix("via=")) {
            let is_ipv4 = network.addr().is_ipv4();
            let route =
                DefaultRoute { is_ipv4, link, gateway: gateway.parse().ok(), preferred_source: None, metric: 0 };
            situation.survey.default_routes.push(route);
        }
        situation.to_internet.extend(has("internet").then_some(network.addr()));
        situation.to_server = has("server").then_some(network.addr()).or(situation.to_server);
    }
    situation
}

/// The addresses of a new node after each of these situations. It restarts at the first and wherever a line says so.
#[track_caller]
fn check(steps: &[(&[&str], &str)]) {
    let (mut memory, mut current) = (Vec::new(), Vec::new());
    for (step, (lines, expected)) in steps.iter().enumerate() {
        if lines.iter().any(|line| line.ends_with(" restart")) {
            current.clear();
        }
        let situation = situation(lines);
        let choices = choose(&situation, &memory, &current);
        current = or_current(replacements(&choices, &current), &current);
        choices.iter().filter(|choice| !choice.is_provisional()).for_each(|choice| remember(&mut memory, choice));

        let shown: Vec<String> = current.iter().map(IpAddr::to_string).collect();
        assert_eq!(shown.join(" "), *expected, "step {step}");
    }
}

#[test]
fn a_new_node_takes_its_lan_beside_any_kind_of_vpn() {
    for lines in [
        ["corp 10.8.0.2/32 pointopoint internet", LAN],
        ["tun0 10.8.0.2/24 pointopoint via=10.8.0.1 internet", BARE_LAN],
        ["tap0 10.8.0.2/24 via=10.8.0.1 internet", BARE_LAN],
        ["corp 10.8.0.2/24 via=10.8.0.1 internet", "eth0 192.0.2.5/24 server"],
        ["wg0 fd00:8::2/64 pointopoint internet", LAN],
        ["docker0 172.17.0.1/16", BARE_LAN],
    ] {
        check(&[(&lines, "192.0.2.5")]);
    }
}

#[test]
fn a_new_node_takes_the_interface_that_leads_to_its_server() {
    check(&[(&[LAN, "eth1 10.1.0.5/24 server"], "10.1.0.5")]);
    check(&[(&[LAN, "wg0 10.8.0.2/32 pointopoint server"], "10.8.0.2")]);
}

#[test]
fn a_node_that_has_joined_through_a_tunnel_stays_there_after_a_restart() {
    check(&[
        (&[LAN, "wg0 10.8.0.2/32 pointopoint server"], "10.8.0.2"),
        (&[LAN, "wg0 10.8.0.2/32 pointopoint restart"], "10.8.0.2"),
    ]);
}

#[test]
fn a_modem_is_an_uplink() {
    check(&[(&[BARE_LAN, "ppp0 203.0.113.9/32 pointopoint internet"], "203.0.113.9")]);
}

#[test]
fn a_node_keeps_its_address_when_another_interface_gets_the_default_route() {
    check(&[
        (&[LAN], "192.0.2.5"),
        (&[BARE_LAN, "usb0 10.8.0.2/24 via=10.8.0.1 internet"], "192.0.2.5"),
        (&[BARE_LAN, "usb0 10.8.0.2/24 via=10.8.0.1 internet restart"], "192.0.2.5"),
        (&["eth0 192.0.2.6/24", "usb0 10.8.0.2/24 via=10.8.0.1 internet"], "192.0.2.6"),
    ]);
}

#[test]
fn a_node_follows_its_lease_but_no_tunnel_or_other_family() {
    check(&[
        (&[LAN], "192.0.2.5"),
        (&["wg0 10.8.0.2/32 pointopoint internet server"], "192.0.2.5"),
        (&["eth0 2001:db8::5/64 via=fe80::1"], "192.0.2.5 2001:db8::5"),
        (&["eth0 10.9.0.5/24", "eth0 198.51.100.7/24 via=198.51.100.1"], "198.51.100.7 2001:db8::5"),
    ]);
}

#[test]
fn a_late_lease_replaces_a_guess() {
    let boot: &[&str] = &["eth1 10.1.0.5/24 restart"];
    let leased: &[&str] = &["eth1 10.1.0.5/24", LAN];
    check(&[(boot, "10.1.0.5"), (leased, "192.0.2.5"), (boot, "10.1.0.5"), (leased, "192.0.2.5")]);
}

#[test]
fn a_node_leaves_an_unplugged_interface_only_for_an_uplink_and_returns() {
    let unplugged = "eth0 192.0.2.5/24 via=192.0.2.1 unplugged";
    check(&[
        (&[LAN], "192.0.2.5"),
        (&[unplugged, "eth1 10.1.0.5/24"], "192.0.2.5"),
        (&[unplugged, "wlan0 10.2.0.5/24 via=10.2.0.1"], "10.2.0.5"),
        (&[LAN, "wlan0 10.2.0.5/24 via=10.2.0.1 internet"], "192.0.2.5"),
    ]);
}

#[test]
fn an_ipv6_address_has_to_last() {
    let unfit = [
        "eth0 fe80::5/64 via=fe80::1",
        "eth0 2001:db8::a/64 temporary internet server",
        "eth0 2001:db8::b/64 tentative",
        "eth0 2001:db8::c/64 duplicate",
    ];
    let all = [&unfit[..], &["eth0 2001:db8::d/64 deprecated", "eth0 fd00::5/64", "eth0 2001:db8::5/64"]].concat();

    check(&[(&unfit, ""), (&all, "2001:db8::5")]);
    assert_eq!(of_interface(&situation(&all).survey, "eth0", &[]), ["2001:db8::5".parse::<IpAddr>().unwrap()]);
}

#[test]
fn an_ipv6_address_is_left_when_it_is_deprecated_and_another_is_ready() {
    check(&[
        (&["eth0 2001:db8::5/64 via=fe80::1"], "2001:db8::5"),
        (&["eth0 2001:db8:2::5/64 via=fe80::1 internet", "eth0 2001:db8::5/64 tentative"], "2001:db8::5"),
        (&["eth0 2001:db8:2::5/64 via=fe80::1 tentative", "eth0 2001:db8::5/64 deprecated"], "2001:db8::5"),
        (&["eth0 2001:db8:2::5/64 via=fe80::1", "eth0 2001:db8::5/64 deprecated"], "2001:db8:2::5"),
    ]);
}
