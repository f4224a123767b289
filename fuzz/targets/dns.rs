//! A query to the DNS server, and the response of an upstream server to it.
#![no_main]

use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use skiff_client::Snapshot;
use skiff_network::dns::message::{self, Question, Verdict};
use skiff_network::dns::zone::{Records, Zone};
use skiff_network::dns::{config, resolver::Resolver};
use skiff_object::{Key, Object, Revision, Timestamp};

const OBJECTS: [(&str, &str); 5] = [
    ("namespaces//a", "{}"),
    ("nodes//n1", r#"{"status":{"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]}}"#),
    ("services/a/web", r#"{"spec":{"clusterIP":"10.43.0.5","ports":[{"name":"http","port":80}]}}"#),
    ("services/a/db", r#"{"spec":{"clusterIP":"None","clusterIPs":["None"]}}"#),
    (
        "endpointslices.discovery.k8s.io/a/db",
        r#"{"metadata":{"labels":{"kubernetes.io/service-name":"db"}},"ports":[{"name":"sql","port":1}],
        "endpoints":[{"addresses":["fd00::1"],"hostname":"first"}]}"#,
    ),
];
const OVERRIDES: &str =
    "hosts {\n192.0.2.2 nas.lan *.apps.lan\nfallthrough\n}\nrewrite name suffix .old .cluster.local";

static RESOLVER: LazyLock<Arc<Resolver>> = LazyLock::new(|| {
    let object =
        |(key, json): (&str, &'static str)| Object::new(Key::parse(key).expect("a key"), Revision(1), json.into());
    let snap = Snapshot::of(OBJECTS.map(object), Timestamp::UNIX_EPOCH);
    let zone = Zone {
        domain: "cluster.local".into(),
        own_addresses: vec!["10.43.0.0/16".parse().expect("a range")],
        servers: vec![[10, 43, 0, 10].into()],
    };
    let resolver = Resolver::new(zone, move || snap.clone());
    resolver.configure(config::parse(&[("a.override".into(), OVERRIDES.into())]).0);
    resolver
});

fuzz_target!(|input: &[u8]| {
    // The first byte is the length of the query.
    let Some((query, answer)) = input.split_first().and_then(|(len, rest)| rest.split_at_checked((*len).into())) else {
        return;
    };
    RESOLVER.answer_now(query, false, ([192, 0, 2, 9], 1).into());

    let Ok(question) = Question::read(query) else { return };
    question.lifetime(answer);
    question.adopt(answer, 7, Some("nas.lan"), false);
    question.reply(&Verdict::Records(Records::default()), &message::answers_in(answer), "cluster.local", true);
    message::outcome(answer);
});
