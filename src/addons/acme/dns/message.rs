//! Encodes queries and signed updates, and decodes responses.
//!
//! Updates are encoded and signed here, since hickory has TSIG only with its DNSSEC feature.

use base64::prelude::{BASE64_STANDARD, Engine};
use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::serialize::binary::BinDecoder;
use ring::hmac;

pub use hickory_proto::rr::{Name, RecordType};

use super::DnsError;

/// Each exchange has a TCP connection of its own, so the ID tells nothing apart.
const ID: u16 = 1;
const RECURSION_DESIRED: u16 = 1 << 8;
const OPCODE_UPDATE: u16 = 5 << 11;
const CLASS_IN: u16 = 1;
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
const HEADER_BYTES: usize = 12;
/// Where the header has the low byte of the number of additional records.
const ADDITIONAL_COUNT_AT: usize = 11;
const TTL_SECS: u32 = 60;
/// How far the server's clock may differ.
const FUDGE_SECS: u16 = 300;

#[derive(Clone, Copy)]
pub enum Change {
    Add,
    Remove,
}

/// `Debug` does not show the secret.
#[derive(Clone, Debug)]
pub struct TsigKey {
    name: Name,
    algorithm: Name,
    secret: hmac::Key,
}

/// An update with its TSIG record.
pub struct Signed {
    pub bytes: Vec<u8>,
    /// The signature of the response covers it.
    mac: Vec<u8>,
}

pub struct Response {
    message: Message,
    bytes: Vec<u8>,
}

/// An absolute name in lower case, from text with or without the final dot.
pub fn name(text: &str) -> Result<Name, DnsError> {
    let parsed = Name::from_ascii(format!("{}.", text.trim_end_matches('.').to_ascii_lowercase()));
    parsed.ok().filter(|name| !name.is_root()).ok_or_else(|| DnsError::InvalidName(text.to_owned()))
}

pub fn query(name: &Name, kind: RecordType) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_numbers(&mut bytes, &[ID, RECURSION_DESIRED, 1, 0, 0, 0]);
    put_name(&mut bytes, name);
    put_numbers(&mut bytes, &[u16::from(kind), CLASS_IN]);
    bytes
}

/// An update of one value of a TXT record, still without a signature.
pub fn update(change: Change, zone: &Name, name: &Name, value: &str) -> Result<Vec<u8>, DnsError> {
    let length = u8::try_from(value.len()).map_err(|_| DnsError::InvalidValue)?;
    // The class NONE deletes one value, whereas ANY would delete all.
    let (class, ttl_secs) = match change {
        Change::Add => (CLASS_IN, TTL_SECS),
        Change::Remove => (CLASS_NONE, 0),
    };

    let mut bytes = Vec::new();
    put_numbers(&mut bytes, &[ID, OPCODE_UPDATE, 1, 0, 1, 0]);
    put_name(&mut bytes, zone);
    put_numbers(&mut bytes, &[u16::from(RecordType::SOA), CLASS_IN]);

    put_name(&mut bytes, name);
    put_numbers(&mut bytes, &[u16::from(RecordType::TXT), class]);
    bytes.extend(ttl_secs.to_be_bytes());
    put_numbers(&mut bytes, &[u16::from(length) + 1]);
    bytes.push(length);
    bytes.extend_from_slice(value.as_bytes());
    Ok(bytes)
}

impl TsigKey {
    pub fn new(key_name: &str, algorithm: &str, secret: &str) -> Result<Self, DnsError> {
        let hash = match algorithm.trim_end_matches('.').to_ascii_lowercase().as_str() {
            "hmac-sha1" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            "hmac-sha256" => hmac::HMAC_SHA256,
            "hmac-sha384" => hmac::HMAC_SHA384,
            "hmac-sha512" => hmac::HMAC_SHA512,
            _ => return Err(DnsError::InvalidAlgorithm(algorithm.to_owned())),
        };
        let secret = BASE64_STANDARD.decode(secret.trim()).ok().filter(|secret| !secret.is_empty());
        let secret = hmac::Key::new(hash, &secret.ok_or(DnsError::InvalidSecret)?);
        Ok(Self { name: name(key_name)?, algorithm: name(algorithm)?, secret })
    }

    /// Appends the TSIG record of RFC 8945 to an [`update`].
    pub fn sign(&self, mut message: Vec<u8>, unix_secs: u64) -> Signed {
        let validity = self.validity(unix_secs, FUDGE_SECS);
        let mac = hmac::sign(&self.secret, &self.with_variables(message.clone(), &validity)).as_ref().to_vec();

        let mut data = validity;
        put_numbers(&mut data, &[mac.len() as u16]);
        data.extend_from_slice(&mac);
        put_numbers(&mut data, &[ID, 0, 0]);

        message[ADDITIONAL_COUNT_AT] += 1;
        put_name(&mut message, &self.name);
        put_numbers(&mut message, &[u16::from(RecordType::TSIG), CLASS_ANY, 0, 0, data.len() as u16]);
        message.extend(data);
        Signed { bytes: message, mac }
    }

    /// Whether this key has signed `response` for `request`. That rules out a replay, so its time is not compared.
    pub fn verifies(&self, request: &Signed, response: &Response) -> bool {
        let last = response.message.additionals.last().map(|record| &record.data);
        let Some(RData::TSIG(signature)) = last else { return false };
        let Some(unsigned) = response.without_last_record() else { return false };

        let mut covered = Vec::new();
        put_numbers(&mut covered, &[request.mac.len() as u16]);
        covered.extend_from_slice(&request.mac);
        covered.extend(unsigned);
        let covered = self.with_variables(covered, &self.validity(signature.time, signature.fudge));
        hmac::verify(&self.secret, &covered, &signature.mac).is_ok()
    }

    fn validity(&self, unix_secs: u64, fudge_secs: u16) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_name(&mut bytes, &self.algorithm);
        bytes.extend_from_slice(&unix_secs.to_be_bytes()[2..]);
        put_numbers(&mut bytes, &[fudge_secs]);
        bytes
    }

    /// Appends the fields of the TSIG record that a signature covers.
    fn with_variables(&self, mut bytes: Vec<u8>, validity: &[u8]) -> Vec<u8> {
        // After the class, two zeros are the TTL. At the end, they are the error and the length of other data.
        put_name(&mut bytes, &self.name);
        put_numbers(&mut bytes, &[CLASS_ANY, 0, 0]);
        bytes.extend_from_slice(validity);
        put_numbers(&mut bytes, &[0, 0]);
        bytes
    }
}

impl Response {
    pub fn read(bytes: Vec<u8>) -> Option<Self> {
        let message = Message::from_vec(&bytes).ok().filter(|message| message.metadata.id == ID)?;
        Some(Self { message, bytes })
    }

    /// The bytes as they were before the server appended its signature.
    fn without_last_record(&self) -> Option<Vec<u8>> {
        let message = &self.message;
        let before = message.answers.len() + message.authorities.len() + message.additionals.len().checked_sub(1)?;
        let mut decoder = BinDecoder::new(&self.bytes);
        decoder.read_slice(HEADER_BYTES).ok()?;
        Message::read_queries(&mut decoder, message.queries.len()).ok()?;
        Message::read_records(&mut decoder, before, true, OpCode::Update).ok()?;

        let mut bytes = self.bytes[..decoder.index()].to_vec();
        bytes[ADDITIONAL_COUNT_AT] = bytes[ADDITIONAL_COUNT_AT].checked_sub(1)?;
        Some(bytes)
    }

    /// Whether it tells what exists, unlike a refusal or a referral.
    pub fn is_conclusive(&self) -> bool {
        let metadata = &self.message.metadata;
        matches!(metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
            && (metadata.authoritative || metadata.recursion_available)
    }

    pub(crate) fn is_authoritative(&self) -> bool {
        self.message.metadata.authoritative
    }

    /// The target of the CNAME record at `name`.
    pub(crate) fn alias(&self, name: &Name) -> Option<Name> {
        self.message.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *name => Some(target.0.to_lowercase()),
            _ => None,
        })
    }

    /// The zone of `name`, from the response to a query for its SOA. Below the apex, that is among the authorities.
    pub fn zone(&self, name: &Name) -> Option<Name> {
        // Then the SOA is that of the target.
        if self.alias(name).is_some() {
            return None;
        }
        let mut records = self.message.answers.iter().chain(&self.message.authorities);
        let soa = records.find(|record| matches!(record.data, RData::SOA(_)) && record.name.zone_of(name))?;
        Some(soa.name.to_lowercase())
    }

    pub(crate) fn name_servers(&self) -> Vec<String> {
        let hosts = self.message.answers.iter().filter_map(|record| match &record.data {
            RData::NS(host) => Some(host.0.to_ascii()),
            _ => None,
        });
        hosts.collect()
    }

    pub(crate) fn has_text(&self, value: &str) -> bool {
        self.message.answers.iter().any(|record| match &record.data {
            RData::TXT(text) => text.txt_data.iter().flat_map(|part| part.iter().copied()).eq(value.bytes()),
            _ => false,
        })
    }

    /// Why an update was not applied.
    pub fn rejection(&self) -> Option<&'static str> {
        let of_signature = self.message.additionals.iter().find_map(|record| match &record.data {
            RData::TSIG(signature) => signature.error,
            _ => None,
        });
        Some(match (self.message.metadata.response_code, of_signature) {
            (ResponseCode::NoError, _) => return None,
            (_, Some(TsigError::BadKey)) => "it has no TSIG key with this name and algorithm (BADKEY)",
            (_, Some(TsigError::BadSig)) => "the TSIG secret is wrong (BADSIG)",
            (_, Some(TsigError::BadTime)) => "the clocks differ by more than five minutes (BADTIME)",
            (ResponseCode::Refused, _) => "its policy does not let the key change this record (REFUSED)",
            (ResponseCode::NotAuth, _) => "it does not have the zone, or does not accept the key (NOTAUTH)",
            (ResponseCode::NotZone, _) => "the name is outside the zone (NOTZONE)",
            (code, _) => code.to_str(),
        })
    }
}

pub fn put_numbers(bytes: &mut Vec<u8>, numbers: &[u16]) {
    bytes.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
}

pub fn put_name(bytes: &mut Vec<u8>, name: &Name) {
    for label in name.iter() {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label);
    }
    bytes.push(0);
}
