//! Finds answers: in the ConfigMap's hosts, in the cluster, in the cache, or at other name servers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cache::Cache;
use super::config::{Block, Config};
use super::forward::OfMachine;
use super::message::{self, Question, Verdict};
use super::rewrite::rewritten;
use super::zone::{self, Answer, Records, Zone};
use crate::base::metrics::metrics;
use crate::base::rand::{RandRef, SystemRand};
use crate::client::snapshot::Snapshot;

/// Questions passed on at the same time; more are answered with a failure at once.
const FORWARDS_MAX: usize = 512;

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
    machine: OfMachine,
    rules: ArcSwap<InUse>,
    forwards: Semaphore,
    rand: RandRef,
    started: Instant,
}

/// A configuration with the answers that its blocks keep.
struct InUse {
    config: Config,
    main: Option<Mutex<Cache>>,
    others: Vec<Option<Mutex<Cache>>>,
}

/// What can be said without asking anybody.
pub enum Now {
    Reply(Vec<u8>),
    Ask(Box<Pending>),
    Silence,
}

/// A question that other name servers have to answer, at least in part.
pub struct Pending {
    asked: Question,
    /// The question under the name that rules give it.
    renamed: Option<Question>,
    rules: Arc<InUse>,
    /// Which of the blocks its name belongs to.
    place: Option<usize>,
    /// The record of a service that stands for a name elsewhere, and that name.
    alias: Option<(zone::Record, String)>,
    over_tcp: bool,
    client: SocketAddr,
    received: Instant,
}

impl InUse {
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
        cache.map(|cache| cache.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Pending {
    /// What is looked up.
    fn question(&self) -> &Question {
        self.renamed.as_ref().unwrap_or(&self.asked)
    }

    /// An answer to that, as one to what the client asked.
    fn turned_back(&self, answer: Vec<u8>) -> Vec<u8> {
        match &self.renamed {
            None => answer,
            Some(renamed) => self.asked.adopt(&answer, 0, Some(&renamed.name), self.over_tcp).unwrap_or(answer),
        }
    }
}

impl Resolver {
    pub fn new(zone: Zone, snapshot: impl Fn() -> Snapshot + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            zone,
            snapshot: Box::new(snapshot),
            machine: OfMachine::new(),
            rules: ArcSwap::from_pointee(InUse::new(Config::default())),
            forwards: Semaphore::new(FORWARDS_MAX),
            rand: SystemRand::shared(),
            started: Instant::now(),
        })
    }

    /// From now on answers as `config` says, with empty caches.
    pub fn configure(&self, config: Config) {
        self.rules.store(Arc::new(InUse::new(config)));
    }

    pub fn answer_now(&self, query: &[u8], over_tcp: bool, client: SocketAddr) -> Now {
        let asked = match Question::read(query) {
            Ok(question) => question,
            Err(Some(reply)) => return Now::Reply(reply),
            Err(None) => return Now::Silence,
        };
        let rules = self.rules.load_full();
        let place = rules.config.place_of(&asked.name);
        let mut pending =
            Pending { renamed: None, place, alias: None, over_tcp, client, asked, rules, received: Instant::now() };
        if let Some(name) = rewritten(&pending.rules.block(place).rewrites, &pending.asked.name) {
            pending.renamed = pending.asked.about(&name);
            if pending.renamed.is_none() {
                return Now::Reply(self.say(&pending, &Verdict::Refused));
            }
        }
        let question = pending.question();
        let hosts = &pending.rules.block(place).hosts;
        let answer = hosts.iter().find_map(|hosts| hosts.answer(&question.name, question.asked));
        match answer.unwrap_or_else(|| self.zone.answer(&(self.snapshot)(), &question.name, question.asked)) {
            Answer::Known(records) => Now::Reply(self.say(&pending, &Verdict::Records(records))),
            Answer::NoSuchName => Now::Reply(self.say(&pending, &Verdict::NoSuchName)),
            Answer::Alias { record, target } => {
                pending.alias = Some((record, target));
                Now::Ask(Box::new(pending))
            }
            Answer::Elsewhere => match self.kept(&pending) {
                Some(answer) => Now::Reply(self.told(&pending, answer)),
                None => Now::Ask(Box::new(pending)),
            },
        }
    }

    /// Asks other name servers: the question itself, or what a service's alias stands for.
    pub async fn answer_later(&self, pending: &Pending) -> Vec<u8> {
        let Ok(_place) = self.forwards.try_acquire() else { return self.say(pending, &Verdict::Refused) };
        let Some((record, target)) = &pending.alias else {
            return match self.ask(pending).await {
                Some(answer) => self.told(pending, answer),
                None => self.say(pending, &Verdict::Failed),
            };
        };
        let about_target = pending.question().about(target).map(|question| question.to_vec());
        let found = match about_target.map(|query| self.answer_now(&query, true, pending.client)) {
            Some(Now::Reply(found)) => Some(found),
            Some(Now::Ask(further)) if further.alias.is_none() => self.ask(&further).await,
            _ => None,
        };
        let extra = found.map(|found| message::answers_in(&found)).unwrap_or_default();
        let records = Records { answers: vec![record.clone()], ..Records::default() };
        let question = pending.question();
        let reply = question.reply(&Verdict::Records(records), &extra, &self.zone.domain, pending.over_tcp);
        self.told(pending, reply)
    }

    /// An answer that another client was given a moment ago.
    fn kept(&self, pending: &Pending) -> Option<Vec<u8>> {
        let question = pending.question();
        let found =
            pending.rules.cache(pending.place)?.get(&question.for_cache(pending.over_tcp), self.started.elapsed());
        CACHE_REQUESTS.with(&[]).add(1);
        CACHE_HITS.with(&[]).add(u64::from(found.is_some()));
        let found = found?;
        question.adopt(&found.answer, found.age_secs, None, pending.over_tcp)
    }

    /// Asks the name servers for the question's zone, and keeps what they say. The number of the query is our own, so that
    /// no client can help others to forge an answer that all would get.
    async fn ask(&self, pending: &Pending) -> Option<Vec<u8>> {
        let question = pending.question();
        let number = self.rand.next_u64();
        let forward = pending.rules.block(pending.place).forwards.iter().find(|forward| forward.is_for(&question.name));
        let query = question.numbered(number as u16);
        let answer = self.machine.ask(forward, &query, pending.over_tcp, (number >> 16) as usize).await;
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

    fn say(&self, pending: &Pending, verdict: &Verdict) -> Vec<u8> {
        let question = pending.question();
        self.told(pending, question.reply(verdict, &[], &self.zone.domain, pending.over_tcp))
    }

    /// An answer to what was looked up, as the client gets it; logged if its block says so.
    fn told(&self, pending: &Pending, answer: Vec<u8>) -> Vec<u8> {
        let answer = pending.turned_back(answer);
        let (asked, log) = (&pending.asked, &pending.rules.block(pending.place).log);
        let (code, class) = message::outcome(&answer);
        let (client, protocol) = (pending.client, if pending.over_tcp { "tcp" } else { "udp" });
        REQUESTS.with(&[protocol, asked.kind().into()]).add(1);
        RESPONSES.with(&[code]).add(1);
        SECONDS.with(&[]).observe(pending.received.elapsed());
        if let Some(log) = log
            && log.is_for(&asked.name, class)
        {
            tracing::info!(%client, protocol, name = asked.name, kind = %asked.kind(), answer = code, "DNS query");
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
    use crate::network::dns::config::parse;
    use crate::object::Timestamp;

    fn resolver(overrides: &str) -> Arc<Resolver> {
        let zone = Zone { domain: "cluster.local".into(), own_addresses: Vec::new() };
        let resolver = Resolver::new(zone, || Snapshot::of([], Timestamp::UNIX_EPOCH));
        let (config, complaints) = parse(&[("a.override".into(), overrides.into())]);
        assert_eq!(complaints, []);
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
            Now::Reply(reply) => reply,
            Now::Ask(pending) => resolver.answer_later(&pending).await,
            Now::Silence => panic!("silence"),
        };
        let message = Message::from_vec(&reply).unwrap();
        let records = message.answers.iter().map(|record| format!("{} {}", record.name, record.data));
        records.collect::<Vec<_>>().join(", ")
    }

    #[tokio::test]
    async fn a_name_is_looked_up_as_rules_rename_it_and_keeps_its_own() {
        let resolver = resolver("hosts {\n 192.0.2.1 nas.lan\n}\nrewrite name disk.example nas.lan");
        assert_eq!(ask(&resolver, "disk.example.").await, "disk.example. 192.0.2.1");
        assert_eq!(ask(&resolver, "nas.lan.").await, "nas.lan. 192.0.2.1");
    }

    #[tokio::test]
    async fn other_servers_are_asked_once_for_what_many_want_to_know() {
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
        assert_eq!(ask(&resolver, "www.example.").await, first, "nobody serves a second question");
    }
}
