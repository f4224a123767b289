//! Resolves queries from static hosts, the cluster's zone, the cache or upstream servers.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::cache::Cache;
use super::config::{Block, Config};
use super::forward::Forwarder;
use super::message::{self, Question, Verdict};
use super::rewrite::rewritten;
use super::zone::{self, Answer, Lookup, Records, Zone};
use skiff_base::metrics::metrics;
use skiff_base::rand::{RandRef, SystemRand};
use skiff_base::turns::Turns;
use skiff_client::snapshot::Snapshot;

/// Maximum concurrent forwarded queries; further ones fail immediately.
const FORWARDS_MAX: usize = 1024;
/// So that a pod that asks for slow names leaves room for the others.
const FORWARDS_PER_CLIENT_MAX: usize = 512;
/// The longest chain of ExternalName Services.
const ALIASES_MAX: usize = 8;

metrics! { Kubelet:
    REQUESTS: Counter = "coredns_dns_requests_total" ["proto", "type"] "Number of DNS queries.";
    RESPONSES: Counter = "coredns_dns_responses_total" ["rcode"] "Number of DNS responses.";
    SECONDS: Histogram = "coredns_dns_request_duration_seconds" [] "Duration of DNS queries, in seconds.";
    CACHE_HITS: Counter = "coredns_cache_hits_total" [] "Number of DNS queries answered from the cache.";
    CACHE_REQUESTS: Counter = "coredns_cache_requests_total" [] "Number of lookups in the DNS cache.";
}

/// Answers DNS questions.
pub struct Resolver {
    zone: Zone,
    snapshot: Box<dyn Fn() -> Snapshot + Send + Sync>,
    rules: ArcSwap<ActiveConfig>,
    forwards: Turns,
    forwarder: Forwarder,
    rand: RandRef,
    started: Instant,
}

/// A configuration and the caches of its blocks.
struct ActiveConfig {
    config: Config,
    main: Option<Mutex<Cache>>,
    others: Vec<Option<Mutex<Cache>>>,
}

/// The result of resolving a query without forwarding.
pub enum Resolution {
    Reply(Vec<u8>),
    Forward(Box<Pending>),
    Ignore,
}

/// A query that needs an upstream server.
pub struct Pending {
    original: Question,
    /// The query after rewriting.
    renamed: Option<Question>,
    rules: Arc<ActiveConfig>,
    /// Index of its server block.
    place: Option<usize>,
    /// The CNAME record of an ExternalName Service, and its target.
    alias: Option<(zone::Record, String)>,
    over_tcp: bool,
    client: SocketAddr,
    received: Instant,
}

impl ActiveConfig {
    fn new(config: Config) -> Self {
        let cache = |block: &Block| block.cache.clone().map(|rules| Mutex::new(Cache::new(rules)));
        Self { main: cache(&config.main), others: config.others.iter().map(cache).collect(), config }
    }

    fn block(&self, place: Option<usize>) -> &Block {
        place.and_then(|place| self.config.others.get(place)).unwrap_or(&self.config.main)
    }

    fn cache(&self, place: Option<usize>) -> Option<MutexGuard<'_, Cache>> {
        let cache = match place {
            None => self.main.as_ref(),
            Some(place) => self.others.get(place).and_then(Option::as_ref),
        };
        cache.map(|cache| cache.lock())
    }
}

impl Pending {
    /// The query to resolve, after rewriting.
    fn question(&self) -> &Question {
        self.renamed.as_ref().unwrap_or(&self.original)
    }

    /// Converts a response to the rewritten query into one to the original.
    fn restore_name(&self, answer: Vec<u8>) -> Vec<u8> {
        match &self.renamed {
            None => answer,
            Some(renamed) => self.original.adopt(&answer, 0, Some(&renamed.name), self.over_tcp).unwrap_or(answer),
        }
    }
}

impl Resolver {
    pub fn new(zone: Zone, snapshot: impl Fn() -> Snapshot + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            zone,
            snapshot: Box::new(snapshot),
            rules: ArcSwap::from_pointee(ActiveConfig::new(Config::default())),
            forwards: Turns::new(FORWARDS_MAX, FORWARDS_PER_CLIENT_MAX),
            forwarder: Forwarder::default(),
            rand: SystemRand::shared(),
            started: Instant::now(),
        })
    }

    /// Replaces the configuration and clears the caches.
    pub fn configure(&self, config: Config) {
        self.rules.store(Arc::new(ActiveConfig::new(config)));
    }

    pub fn answer_now(&self, query: &[u8], over_tcp: bool, client: SocketAddr) -> Resolution {
        let original = match Question::read(query) {
            Ok(question) => question.rotated(self.rand.next_u64() as usize),
            Err(Some(reply)) => return Resolution::Reply(reply),
            Err(None) => return Resolution::Ignore,
        };
        let rules = self.rules.load_full();
        let place = rules.config.place_of(&original.name);
        let mut pending =
            Pending { renamed: None, place, alias: None, over_tcp, client, original, rules, received: Instant::now() };
        if let Some(name) = rewritten(&pending.rules.block(place).rewrites, &pending.original.name) {
            pending.renamed = pending.original.about(&name);
            if pending.renamed.is_none() {
                return Resolution::Reply(self.respond(&pending, &Verdict::Refused));
            }
        }
        let question = pending.question();
        let Block { templates, hosts, .. } = pending.rules.block(place);
        let answer = templates.iter().find_map(|template| template.answer(&question.name, question.kind().into()));
        let answer = answer.or_else(|| hosts.iter().find_map(|hosts| hosts.answer(&question.name, question.qtype)));
        match answer.unwrap_or_else(|| self.zone.answer(&(self.snapshot)(), &question.name, question.qtype)) {
            Answer::Known(records) => Resolution::Reply(self.respond(&pending, &Verdict::Records(records))),
            Answer::NoSuchName => Resolution::Reply(self.respond(&pending, &Verdict::NoSuchName)),
            Answer::Failed => Resolution::Reply(self.respond(&pending, &Verdict::Failed)),
            Answer::Refused => Resolution::Reply(self.respond(&pending, &Verdict::Refused)),
            Answer::Alias { record, target } => {
                pending.alias = Some((record, target));
                Resolution::Forward(Box::new(pending))
            }
            Answer::Elsewhere => match self.cached(&pending) {
                Some(answer) => Resolution::Reply(self.finish_response(&pending, answer)),
                None => Resolution::Forward(Box::new(pending)),
            },
        }
    }

    /// Forwards the query, or resolves the target of an ExternalName Service.
    pub(crate) async fn answer_later(&self, pending: &Pending) -> Vec<u8> {
        let Some(_turn) = self.forwards.try_take(&pending.client.ip().to_string()) else {
            return self.respond(pending, &Verdict::Refused);
        };
        let Some((record, target)) = &pending.alias else {
            return match self.ask(pending).await {
                Some(answer) => self.finish_response(pending, answer),
                None => self.respond(pending, &Verdict::Failed),
            };
        };

        let mut answers = vec![record.clone()];
        let mut target = target.clone();
        let mut found = None;
        while answers.len() <= ALIASES_MAX && pending.question().qtype != Lookup::Cname {
            let query = pending.question().about(&target).map(|question| question.to_vec());
            match query.map(|query| self.answer_now(&query, pending.over_tcp, pending.client)) {
                Some(Resolution::Reply(reply)) => found = Some(reply),
                Some(Resolution::Forward(further)) => match &further.alias {
                    Some((record, _)) if answers.contains(record) => (),
                    Some((record, next)) => {
                        answers.push(record.clone());
                        target.clone_from(next);
                        continue;
                    }
                    None => found = self.ask(&further).await,
                },
                _ => (),
            }
            break;
        }

        let extra = found.map(|found| message::answers_in(&found)).unwrap_or_default();
        let records = Records { answers, ..Records::default() };
        let question = pending.question();
        let reply = question.reply(&Verdict::Records(records), &extra, &self.zone.domain, pending.over_tcp);
        self.finish_response(pending, reply)
    }

    /// Looks the query up in the cache.
    fn cached(&self, pending: &Pending) -> Option<Vec<u8>> {
        let question = pending.question();
        let found =
            pending.rules.cache(pending.place)?.get(&question.for_cache(pending.over_tcp), self.started.elapsed());
        CACHE_REQUESTS.with(&[]).add(1);
        CACHE_HITS.with(&[]).add(u64::from(found.is_some()));
        let found = found?;
        question.adopt(&found.answer, found.age_secs, None, pending.over_tcp)
    }

    /// Forwards the query and caches the response. The client's query ID is replaced to prevent cache poisoning.
    async fn ask(&self, pending: &Pending) -> Option<Vec<u8>> {
        let question = pending.question();
        let number = self.rand.next_u64();
        let forward = pending.rules.block(pending.place).forwards.iter().find(|forward| forward.is_for(&question.name));
        let query = question.with_id(number as u16);
        let answer = self.forwarder.ask(forward, &query, pending.over_tcp, (number >> 16) as usize).await;
        let key = question.for_cache(pending.over_tcp);
        let Some(mut answer) = answer else {
            let found = pending.rules.cache(pending.place)?.get_stale(&key, self.started.elapsed())?;
            return question.adopt(&found.answer, found.age_secs, None, pending.over_tcp);
        };
        if let Some(lifetime) = question.lifetime(&answer)
            && let Some(mut cache) = pending.rules.cache(pending.place)
        {
            cache.put(key, &answer, lifetime, self.started.elapsed());
        }
        question.number(&mut answer);
        Some(answer)
    }

    fn respond(&self, pending: &Pending, verdict: &Verdict) -> Vec<u8> {
        let question = pending.question();
        self.finish_response(pending, question.reply(verdict, &[], &self.zone.domain, pending.over_tcp))
    }

    /// Prepares the response for the client, and logs it if configured.
    fn finish_response(&self, pending: &Pending, answer: Vec<u8>) -> Vec<u8> {
        let answer = pending.restore_name(answer);
        let (query, log) = (&pending.original, &pending.rules.block(pending.place).log);
        let (code, class) = message::outcome(&answer);
        let (client, protocol) = (pending.client, if pending.over_tcp { "tcp" } else { "udp" });
        REQUESTS.with(&[protocol, query.kind().into()]).add(1);
        RESPONSES.with(&[code]).add(1);
        SECONDS.with(&[]).observe(pending.received.elapsed());
        if let Some(log) = log
            && log.is_for(&query.name, class)
        {
            tracing::info!(%client, protocol, name = query.name, kind = %query.kind(), answer = code, "DNS query");
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, Query};
    use hickory_proto::rr::{Name, RecordType};
    use tokio::net::UdpSocket;

    use super::*;
    use crate::dns::config::parse;
    use skiff_object::Timestamp;

    fn resolver(overrides: &str) -> Arc<Resolver> {
        let zone = Zone { domain: "cluster.local".into(), own_addresses: Vec::new(), servers: Vec::new() };
        let resolver = Resolver::new(zone, || Snapshot::of([], Timestamp::UNIX_EPOCH));
        let (config, warnings) = parse(&[("a.override".into(), overrides.into())]);
        assert_eq!(warnings, []);
        resolver.configure(config);
        resolver
    }

    fn query(name: &str) -> Vec<u8> {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        message.to_vec().unwrap()
    }

    async fn ask(resolver: &Resolver, name: &str) -> String {
        let client = SocketAddr::from(([192, 0, 2, 9], 1));
        let reply = match resolver.answer_now(&query(name), false, client) {
            Resolution::Reply(reply) => reply,
            Resolution::Forward(pending) => resolver.answer_later(&pending).await,
            Resolution::Ignore => panic!("silence"),
        };
        let message = Message::from_vec(&reply).unwrap();
        let records = message.answers.iter().map(|record| format!("{} {}", record.name, record.data));
        records.collect::<Vec<_>>().join(", ")
    }

    #[tokio::test]
    async fn a_rewritten_query_is_answered_under_its_original_name() {
        let resolver = resolver("hosts {\n 192.0.2.1 nas.lan\n}\nrewrite name disk.example nas.lan");
        assert_eq!(ask(&resolver, "disk.example.").await, "disk.example. 192.0.2.1");
        assert_eq!(ask(&resolver, "nas.lan.").await, "nas.lan. 192.0.2.1");
    }

    #[tokio::test]
    async fn a_template_answers_for_the_names_that_it_matches() {
        let resolver = resolver(
            r#"template IN A home.test {
                match ^ip-(?P<last>[0-9]+)[.]home[.]test[.]$
                answer "{{ .Name }} 60 IN A 192.0.2.{{ .Group.last }}"
                fallthrough
            }
            template ANY ANY home.test {
                answer "{{ .Name }} 60 IN CNAME nas.lan."
            }
            hosts {
                192.0.2.1 nas.lan
            }"#,
        );
        assert_eq!(ask(&resolver, "ip-7.home.test.").await, "ip-7.home.test. 192.0.2.7");
        assert_eq!(ask(&resolver, "a.home.test.").await, "a.home.test. nas.lan., nas.lan. 192.0.2.1");
    }

    #[tokio::test]
    async fn repeated_queries_are_forwarded_once() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolver = resolver(&format!("forward . {}", server.local_addr().unwrap()));
        let serve = async {
            let mut buffer = [0; 512];
            let (len, client) = server.recv_from(&mut buffer).await.unwrap();
            let question = Question::read(&buffer[..len]).ok().unwrap();
            let data = zone::Data::A([192, 0, 2, 7].into());
            let answers = vec![zone::Record { name: question.name.clone(), data }];
            let records = Records { answers, ttl_secs: Some(60), ..Records::default() };
            let reply = question.reply(&Verdict::Records(records), &[], "example", false);
            server.send_to(&reply, client).await.unwrap();
        };
        let (first, ()) = tokio::join!(ask(&resolver, "www.example."), serve);
        assert_eq!(first, "www.example. 192.0.2.7");
        assert_eq!(ask(&resolver, "www.example.").await, first, "the upstream server answers only once");
    }
}
