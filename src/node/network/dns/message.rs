//! Decodes DNS queries and encodes responses.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::cache::{self, Kind, Lifetime};
use super::zone::{self, Data, Lookup, Records};

/// TTL of cluster records; short, because endpoints change often.
const TTL_SECS: u32 = 5;
/// Maximum size of a UDP response, even if the client advertises more.
const DATAGRAM_BYTES_MAX: u16 = 1232;

/// A valid query.
#[derive(Clone)]
pub struct Question {
    message: Message,
    /// Lower-case, without the final dot.
    pub name: String,
    pub qtype: Lookup,
    /// Chooses which address of an answer comes first.
    rotation: usize,
}

/// The result of a lookup.
pub enum Verdict {
    Records(Records),
    NoSuchName,
    /// No upstream server responded.
    Failed,
    Refused,
}

impl Question {
    /// Parses a query with one question. `Err` holds the error response, if one should be sent.
    pub fn read(bytes: &[u8]) -> Result<Self, Option<Vec<u8>>> {
        let message = Message::from_vec(bytes).map_err(|_| None)?;
        let Some(query) = message.queries.first().filter(|_| {
            message.metadata.message_type == MessageType::Query
                && message.metadata.op_code == OpCode::Query
                && message.queries.len() == 1
        }) else {
            let bad = Message::error_msg(message.metadata.id, message.metadata.op_code, ResponseCode::FormErr);
            return Err((message.metadata.message_type == MessageType::Query).then(|| bad.to_vec().unwrap_or_default()));
        };
        let qtype = match (query.query_class(), query.query_type()) {
            (DNSClass::IN, RecordType::A) => Lookup::A,
            (DNSClass::IN, RecordType::AAAA) => Lookup::Aaaa,
            (DNSClass::IN, RecordType::SRV) => Lookup::Srv,
            (DNSClass::IN, RecordType::PTR) => Lookup::Ptr,
            (DNSClass::IN, RecordType::TXT) => Lookup::Txt,
            (DNSClass::IN, RecordType::CNAME) => Lookup::Cname,
            (DNSClass::IN, RecordType::NS) => Lookup::Ns,
            (DNSClass::IN, RecordType::SOA) => Lookup::Soa,
            (DNSClass::IN, RecordType::ANY) => Lookup::Any,
            _ => Lookup::Other,
        };
        let name = query.name().to_lowercase().to_ascii().trim_end_matches('.').to_owned();
        Ok(Self { message, name, qtype, rotation: 0 })
    }

    pub(crate) fn rotated(self, rotation: usize) -> Self {
        Self { rotation, ..self }
    }

    /// The same query for another name; `None` if the name is invalid.
    pub fn about(&self, name: &str) -> Option<Self> {
        let mut message = self.message.clone();
        message.queries.first_mut()?.set_name(fqdn(name)?);
        message.metadata.recursion_desired = true;
        Some(Self { message, name: name.to_owned(), ..*self })
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.message.to_vec().unwrap_or_default()
    }

    /// The query with another ID.
    pub(crate) fn with_id(&self, id: u16) -> Vec<u8> {
        let mut bytes = self.to_vec();
        set_id(&mut bytes, id);
        bytes
    }

    /// Sets the ID of a response to that of the query.
    pub fn number(&self, answer: &mut [u8]) {
        set_id(answer, self.message.metadata.id);
    }

    /// The query type.
    pub fn kind(&self) -> RecordType {
        self.message.queries.first().map_or(RecordType::ZERO, |query| query.query_type())
    }

    /// The cache key. It includes the transport, because UDP responses may be truncated.
    pub(crate) fn for_cache(&self, over_tcp: bool) -> cache::Question {
        let (metadata, edns) = (&self.message.metadata, &self.message.edns);
        let flags = [
            over_tcp,
            metadata.recursion_desired,
            metadata.checking_disabled,
            metadata.authentic_data,
            edns.is_some(),
            edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
        ];
        let flags = flags.iter().fold(0, |bits, flag| (bits << 1) | u8::from(*flag));
        cache::Question { name: self.name.clone(), kind: self.kind().into(), flags }
    }

    /// Adapts a cached response, or one for a rewritten name (`about`), to this query.
    pub fn adopt(&self, answer: &[u8], age_secs: u32, about: Option<&str>, over_tcp: bool) -> Option<Vec<u8>> {
        let mut message = Message::from_vec(answer).ok()?;
        message.metadata.id = self.message.metadata.id;
        message.queries = self.message.queries.clone();
        if self.message.edns.is_none() {
            message.edns = None;
        }
        let own = self.message.queries.first()?.name();
        let other = about.and_then(fqdn);
        let sections = [&mut message.answers, &mut message.authorities, &mut message.additionals];
        for record in sections.into_iter().flatten() {
            record.ttl = record.ttl.saturating_sub(age_secs);
            if other.as_ref() == Some(&record.name.to_lowercase()) {
                record.name = own.clone();
            }
        }
        Some(self.adapt(message, self.message.max_payload(), over_tcp))
    }

    /// How long a response may be cached; `None` if it is not cacheable.
    pub fn lifetime(&self, answer: &[u8]) -> Option<Lifetime> {
        let message = Message::from_vec(answer).ok()?;
        let (original, echoed) = (self.message.queries.first()?, message.queries.first()?);
        let is_same = original.query_type() == echoed.query_type()
            && original.name().to_lowercase() == echoed.name().to_lowercase();
        if !is_same || message.metadata.truncation || original.query_class() != DNSClass::IN {
            return None;
        }
        let shortest = |records: &[Record]| records.iter().map(|record| record.ttl).min();
        let denied = message.authorities.iter().find_map(|record| match &record.data {
            RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
            _ => None,
        });
        match message.metadata.response_code {
            ResponseCode::NoError if !message.answers.is_empty() => {
                Some(Lifetime { kind: Kind::Success, secs: shortest(&message.answers)? })
            }
            ResponseCode::NoError | ResponseCode::NXDomain => Some(Lifetime { kind: Kind::Denial, secs: denied? }),
            ResponseCode::ServFail => Some(Lifetime { kind: Kind::Failure, secs: 0 }),
            _ => None,
        }
    }

    /// Encodes the response, truncated to the UDP limit unless `over_tcp`.
    pub fn reply(&self, verdict: &Verdict, extra: &[Record], domain: &str, over_tcp: bool) -> Vec<u8> {
        let original = &self.message;
        let mut reply = Message::response(original.metadata.id, original.metadata.op_code);
        reply.metadata.recursion_desired = original.metadata.recursion_desired;
        reply.metadata.recursion_available = true;
        reply.metadata.authoritative = matches!(verdict, Verdict::Records(_) | Verdict::NoSuchName);
        reply.add_queries(original.queries.iter().cloned());
        match verdict {
            Verdict::Records(records) => {
                let ttl = records.ttl_secs.unwrap_or(TTL_SECS);
                reply.add_answers(records.answers.iter().filter_map(|one| record(one, ttl)));
                reply.add_answers(extra.iter().cloned());
                reply.add_additionals(records.additional.iter().filter_map(|one| record(one, ttl)));
            }
            Verdict::NoSuchName => reply.metadata.response_code = ResponseCode::NXDomain,
            Verdict::Failed => reply.metadata.response_code = ResponseCode::ServFail,
            Verdict::Refused => reply.metadata.response_code = ResponseCode::Refused,
        }
        if reply.metadata.authoritative && reply.answers.is_empty() {
            reply.authorities.extend(soa(domain));
        }
        if original.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(DATAGRAM_BYTES_MAX);
            reply.set_edns(edns);
        }
        self.adapt(reply, original.max_payload().clamp(512, DATAGRAM_BYTES_MAX), over_tcp)
    }

    /// Rotates the addresses, and leaves out the records that do not fit: some clients never retry over TCP.
    fn adapt(&self, mut reply: Message, limit: u16, over_tcp: bool) -> Vec<u8> {
        let is_address = |record: &&Record| matches!(record.data, RData::A(_) | RData::AAAA(_));
        let count = reply.answers.iter().rev().take_while(is_address).count();
        let first = reply.answers.len() - count;
        reply.answers[first..].rotate_left(self.rotation % count.max(1));

        let limit = usize::from(if over_tcp { u16::MAX } else { limit });
        let encode = |message: &Message| message.to_vec().ok().filter(|bytes| bytes.len() <= limit);
        if let Some(bytes) = encode(&reply) {
            return bytes;
        }
        reply.metadata.truncation = true;
        let with_first = |count: usize| {
            let mut cut = reply.clone();
            let mut left = count;
            for section in [&mut cut.answers, &mut cut.authorities, &mut cut.additionals] {
                section.truncate(left);
                left -= section.len();
            }
            encode(&cut)
        };
        // No record has fewer than 12 bytes.
        let counts: Vec<usize> = (1..=limit / 12).collect();
        with_first(counts.partition_point(|count| with_first(*count).is_some())).unwrap_or_default()
    }
}

fn set_id(message: &mut [u8], id: u16) {
    if let Some(number) = message.get_mut(..2) {
        number.copy_from_slice(&id.to_be_bytes());
    }
}

/// The response code and its class in the `log` plugin.
pub fn outcome(answer: &[u8]) -> (&'static str, &'static str) {
    let code = answer.get(3).map_or(2, |flags| flags & 0xf);
    let has_answers = answer.get(6..8).is_some_and(|count| count != [0, 0]);
    match code {
        0 if has_answers => ("NOERROR", "success"),
        0 => ("NOERROR", "denial"),
        1 => ("FORMERR", "error"),
        2 => ("SERVFAIL", "error"),
        3 => ("NXDOMAIN", "denial"),
        5 => ("REFUSED", "error"),
        _ => ("other", "error"),
    }
}

/// The records of an upstream answer.
pub fn answers_in(bytes: &[u8]) -> Vec<Record> {
    Message::from_vec(bytes).map(|message| message.answers).unwrap_or_default()
}

fn record(record: &zone::Record, ttl: u32) -> Option<Record> {
    let data = match &record.data {
        Data::A(ip) => RData::A(A(*ip)),
        Data::Aaaa(ip) => RData::AAAA(AAAA(*ip)),
        Data::Srv { port, weight, target } => RData::SRV(SRV::new(0, *weight, *port, fqdn(target)?)),
        Data::Ptr(name) => RData::PTR(PTR(fqdn(name)?)),
        Data::Txt(text) => RData::TXT(TXT::try_from(text.clone()).ok()?),
        Data::Cname(name) => RData::CNAME(CNAME(fqdn(name)?)),
        Data::Ns(name) => RData::NS(NS(fqdn(name)?)),
        Data::Soa => return soa(&record.name),
    };
    Some(Record::from_rdata(fqdn(&record.name)?, ttl, data))
}

/// The SOA record, which sets the TTL of negative responses.
fn soa(domain: &str) -> Option<Record> {
    let server = fqdn(&format!("ns.dns.{domain}"))?;
    let mailbox = fqdn(&format!("hostmaster.{domain}"))?;
    let data = SOA::new(server, mailbox, 1, 7200, 1800, 86400, TTL_SECS);
    Some(Record::from_rdata(fqdn(domain)?, TTL_SECS, RData::SOA(data)))
}

fn fqdn(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{name}.")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::cache::{Cache, Rules};
    use std::time::Duration;

    fn question(name: &str, id: u16) -> Question {
        let mut message = Message::query();
        message.metadata.id = id;
        message.add_query(hickory_proto::op::Query::query(fqdn(name).unwrap(), RecordType::A));
        Question::read(&message.to_vec().unwrap()).ok().unwrap()
    }

    fn answer(to: &Question, ttl_secs: u32) -> Vec<u8> {
        let record = zone::Record { name: to.name.clone(), data: Data::A([192, 0, 2, 1].into()) };
        let records = Records { answers: vec![record], ttl_secs: Some(ttl_secs), ..Records::default() };
        to.reply(&Verdict::Records(records), &[], "cluster.local", false)
    }

    #[test]
    fn a_cached_response_has_the_remaining_ttl() {
        let (first, second) = (question("A.example", 1), question("a.Example", 2));
        let given = answer(&first, 60);
        let lifetime = first.lifetime(&given).unwrap();
        assert_eq!(lifetime, Lifetime { kind: Kind::Success, secs: 60 });
        let mut cache = Cache::new(Rules::up_to(30));
        cache.put(first.for_cache(false), &given, lifetime, Duration::ZERO);
        let found = cache.get(&second.for_cache(false), Duration::from_secs(10)).unwrap();
        let adopted = Message::from_vec(&second.adopt(&found.answer, found.age_secs, None, false).unwrap()).unwrap();
        assert_eq!((adopted.metadata.id, adopted.answers[0].ttl), (2, 50));
        assert_eq!(adopted.queries[0].name().to_ascii(), "a.Example.");
        assert_eq!(question("b.example", 1).lifetime(&given), None, "the response is for another query");
    }

    #[test]
    fn a_response_for_a_rewritten_name_gets_the_original_name() {
        let original = question("shop.example", 1);
        let given = answer(&original.about("web.shop.svc").unwrap(), 60);
        let adopted = Message::from_vec(&original.adopt(&given, 0, Some("web.shop.svc"), false).unwrap()).unwrap();
        assert_eq!(adopted.answers[0].name.to_ascii(), "shop.example.");
    }

    #[test]
    fn a_large_answer_is_cut_and_begins_with_another_address_each_time() {
        let record = |last| zone::Record { name: "a.example".into(), data: Data::A([192, 0, 2, last].into()) };
        let records = Verdict::Records(Records { answers: (0..100).map(record).collect(), ..Records::default() });
        let bytes = question("a.example", 1).rotated(107).reply(&records, &[], "example", false);
        let reply = Message::from_vec(&bytes).unwrap();
        assert!(reply.metadata.truncation && (497..=512).contains(&bytes.len()));
        assert_eq!(reply.answers[0].data.to_string(), "192.0.2.7");
    }

    #[test]
    fn negative_responses_use_the_soa_ttl() {
        let original = question("no.example", 1);
        let denied = original.reply(&Verdict::NoSuchName, &[], "example", false);
        assert_eq!(original.lifetime(&denied), Some(Lifetime { kind: Kind::Denial, secs: TTL_SECS }));
        let failed = original.reply(&Verdict::Failed, &[], "example", false);
        assert_eq!(original.lifetime(&failed).unwrap().kind, Kind::Failure);
        assert_eq!(original.lifetime(&original.reply(&Verdict::Refused, &[], "example", false)), None);
    }
}
