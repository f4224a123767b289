//! The encoded messages were accepted or sent by BIND 9.18. Lookups ask a small server on loopback.

use base64::prelude::{BASE64_STANDARD, Engine};
use hickory_proto::op::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::lookup::{Server, follow_aliases, survey, zone_of};
use super::message::{Change, Name, RecordType, Response, Signed, TsigKey, name, put_name, put_numbers, update};
use super::{DnsError, DnsProvider, Record};

const SECRET: &str = "RRcVWQjeghPQDLRRCyW+XbuUVgLZv0Ir60c4ItPbUzc=\n";
const SIGNED_AT_SECS: u64 = 1_798_643_093;

const APPLIED: &str = "AAGoAAABAAAAAAABB2V4YW1wbGUEdGVzdAAABgABBXNraWZmAAD6AP8AAAAAAD0LaG1hYy1zaGEyNTYAAABrNR2VASwAIMM+Kvf4Wd/Ab\
                       novuJxmOJm5uyzWD5jeY98nrmSv3bo5AAEAAAAA";

fn response(encoded: &str) -> Response {
    Response::read(BASE64_STANDARD.decode(encoded).unwrap()).unwrap()
}

fn key() -> TsigKey {
    TsigKey::new("Skiff.", "HMAC-SHA256", SECRET).unwrap()
}

fn request(change: Change) -> Signed {
    let message = update(change, &name("example.test").unwrap(), &name("a.example.test.").unwrap(), "one").unwrap();
    key().sign(message, SIGNED_AT_SECS)
}

fn signed(change: Change) -> String {
    BASE64_STANDARD.encode(request(change).bytes)
}

/// A server for `zone`, which refuses other names. Records are `NAME CNAME|TXT DATA`; a first `*` matches any labels.
async fn server(zone: &str, records: &'static [&'static str]) -> Server {
    let zone = name(zone).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server::parse(&listener.local_addr().unwrap().to_string()).unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut request).await.unwrap();
            let response = answer(&zone, records, &request);
            stream.write_u16(response.len() as u16).await.unwrap();
            stream.write_all(&response).await.unwrap();
        }
    });
    server
}

fn answer(zone: &Name, records: &[&str], request: &[u8]) -> Vec<u8> {
    const AUTHORITATIVE: u16 = 0x8400;
    const REFUSED: u16 = 0x8005;
    let asked = Message::from_vec(request).unwrap().queries[0].name().clone();
    let mut bytes = Vec::new();
    if !zone.zone_of(&asked) {
        put_numbers(&mut bytes, &[1, REFUSED, 0, 0, 0, 0]);
        return bytes;
    }

    let text = asked.to_ascii();
    let is_asked = |owner: &str| owner == text || owner.strip_prefix('*').is_some_and(|rest| text.ends_with(rest));
    let found = records.iter().map(|line| line.split(' ').collect::<Vec<_>>()).find(|words| is_asked(words[0]));
    let mut data = Vec::new();
    let (owner, kind) = match found.as_deref() {
        Some([_, "CNAME", target]) => {
            put_name(&mut data, &Name::from_labels(target.split('.').map(str::as_bytes)).unwrap());
            (&asked, RecordType::CNAME)
        }
        Some([_, _, value]) => {
            data.push(value.len() as u8);
            data.extend(value.bytes());
            (&asked, RecordType::TXT)
        }
        // Two root names and five numbers.
        _ => {
            data.resize(22, 0);
            (zone, RecordType::SOA)
        }
    };

    let answers = u16::from(kind != RecordType::SOA);
    put_numbers(&mut bytes, &[1, AUTHORITATIVE, 0, answers, 1 - answers, 0]);
    put_name(&mut bytes, owner);
    put_numbers(&mut bytes, &[u16::from(kind), 1, 0, 5, data.len() as u16]);
    bytes.extend(data);
    bytes
}

async fn destination(sources: &[Server], start: &str) -> Result<String, DnsError> {
    follow_aliases(sources, name(start).unwrap()).await.map(|name| name.to_ascii())
}

#[tokio::test]
async fn aliases_are_followed_across_servers_unless_they_loop_or_are_odd() {
    let records =
        &["a.site. CNAME b.site", "b.site. CNAME c.acme", "loop.site. CNAME loop.site", "odd.site. CNAME a;b.acme"];
    let sources = [server("acme", &[]).await, server("site", records).await];
    assert_eq!(destination(&sources, "a.site").await.unwrap(), "c.acme.");
    assert_eq!(destination(&sources, "a.unknown").await.unwrap(), "a.unknown.");
    assert!(matches!(destination(&sources, "loop.site").await, Err(DnsError::TooManyAliases(_))));
    assert!(matches!(destination(&sources, "odd.site").await, Err(DnsError::InvalidAlias(_))));
}

#[tokio::test]
async fn a_wildcard_alias_is_not_followed_and_does_not_hide_the_zone() {
    let sources = [server("site", &["_acme-challenge.b.site. CNAME b.acme", "*.site. CNAME home.dyndns"]).await];
    assert_eq!(destination(&sources, "_acme-challenge.a.site").await.unwrap(), "_acme-challenge.a.site.");
    assert_eq!(destination(&sources, "_acme-challenge.b.site").await.unwrap(), "b.acme.");
    assert_eq!(zone_of(&sources, &name("_acme-challenge.a.site").unwrap()).await.unwrap(), name("site").ok());
}

#[tokio::test]
async fn a_secondary_with_an_old_value_is_behind_and_one_without_the_zone_is_silent() {
    let servers = [
        server("site", &["a.site. TXT new"]).await,
        server("site", &["a.site. TXT old"]).await,
        server("other", &[]).await,
    ];
    let found = survey(servers.to_vec(), &Record { name: name("a.site").unwrap(), value: "new".into() }).await;
    let names = |servers: &[Server]| servers.iter().map(Server::to_string).collect::<Vec<_>>();
    assert_eq!(names(&found.behind), names(&servers[1..2]));
    assert_eq!(names(&found.silent), names(&servers[2..]));
}

#[tokio::test]
async fn an_update_needs_the_zone_and_a_signed_response() {
    let address = server("site", &[]).await.to_string();
    let provider = DnsProvider::rfc2136(&address, None, "skiff", "hmac-sha256", SECRET).unwrap();
    let record = |text: &str| Record { name: name(text).unwrap(), value: "v".into() };
    assert!(matches!(provider.change(Change::Add, &record("a.site")).await, Err(DnsError::Unsigned { .. })));
    assert!(matches!(provider.change(Change::Add, &record("a.other")).await, Err(DnsError::NoZone { .. })));
}

#[test]
fn a_response_is_valid_for_its_request_and_key() {
    assert!(key().verifies(&request(Change::Add), &response(APPLIED)));
    assert!(!key().verifies(&request(Change::Remove), &response(APPLIED)));
    let other = TsigKey::new("skiff", "hmac-sha256", "b3RoZXI=").unwrap();
    assert!(!other.verifies(&request(Change::Add), &response(APPLIED)));
}

#[test]
fn updates_add_and_remove_one_value() {
    assert_eq!(
        signed(Change::Add),
        "AAEoAAABAAAAAQABB2V4YW1wbGUEdGVzdAAABgABAWEHZXhhbXBsZQR0ZXN0AAAQAAEAAAA8AAQDb25lBXNraWZmAAD6AP8AAAAAAD0LaG1hYy1z\
         aGEyNTYAAABrNR2VASwAIHR63rMOR9pdwoI5R6jZck5Vsz+RIliAk/AsWdOBVeTUAAEAAAAA"
    );
    assert_eq!(
        signed(Change::Remove),
        "AAEoAAABAAAAAQABB2V4YW1wbGUEdGVzdAAABgABAWEHZXhhbXBsZQR0ZXN0AAAQAP4AAAAAAAQDb25lBXNraWZmAAD6AP8AAAAAAD0LaG1hYy1z\
         aGEyNTYAAABrNR2VASwAIJ5MdB8xT7RLRCZ523Sk2QFaTv78Lzg1ADm1Ll5KibzmAAEAAAAA"
    );
}

#[test]
fn a_rejection_names_its_cause() {
    assert_eq!(response(APPLIED).rejection(), None);

    let rejected = response(
        "AAGoCQABAAAAAAABB2V4YW1wbGUEdGVzdAAABgABBXNraWZmAAD6AP8AAAAAAB0LaG1hYy1zaGEyNTYAAABrNR2VASwAAAABABAAAA==",
    );
    assert_eq!(rejected.rejection(), Some("the TSIG secret is wrong (BADSIG)"));
}

#[test]
fn the_zone_and_its_servers_are_found_for_a_name_without_records() {
    let soa = response(
        "AAGFAAABAAAAAQAAD19hY21lLWNoYWxsZW5nZQFiB2V4YW1wbGUEdGVzdAAABgABB2V4YW1wbGUEdGVzdAAABgABAAAABQAhAm5zwDAFYWRtaW7A\
         MAAAAAQAAAA8AAAAPAAAAlgAAAAF",
    );
    assert!(soa.is_conclusive());
    assert_eq!(soa.zone(&name("_acme-challenge.b.example.test").unwrap()), name("example.test").ok());
    assert_eq!(soa.zone(&name("other.test").unwrap()), None);

    let servers = response("AAGFAAABAAEAAAABB2V4YW1wbGUEdGVzdAAAAgABwAwAAgABAAAABQAFAm5zwAzAKgABAAEAAAAFAATGEgD+");
    assert_eq!(servers.name_servers(), ["ns.example.test."]);
}

#[test]
fn an_alias_is_found_and_a_refusal_tells_nothing() {
    let alias = response(
        "AAGFAAABAAEAAAAAD19hY21lLWNoYWxsZW5nZQVhbGlhcwdleGFtcGxlBHRlc3QAAAUAAcAMAAUAAQAAAAUAGAlkZWxlZ2F0ZWQHZXhhbXBsZQR0\
         ZXN0AA==",
    );
    assert_eq!(alias.alias(&name("_acme-challenge.alias.example.test").unwrap()), name("delegated.example.test").ok());
    assert!(!response("AAGBBQABAAAAAAAABW90aGVyBHRlc3QAAAUAAQ==").is_conclusive());
}

#[test]
fn a_value_is_found_among_several() {
    let texts = response("AAGFAAABAAIAAAAAAWEHZXhhbXBsZQR0ZXN0AAAQAAHADAAQAAEAAAA8AAQDdHdvwAwAEAABAAAAPAAEA29uZQ==");
    assert_eq!(["one", "two", "on"].map(|value| texts.has_text(value)), [true, true, false]);
}

#[test]
fn settings_are_checked() {
    let server = |text: &str| Server::parse(text).ok().map(|server| server.to_string());
    assert_eq!(server("ns.test").as_deref(), Some("ns.test:53"));
    assert_eq!(server("192.0.2.1:5353").as_deref(), Some("192.0.2.1:5353"));
    assert_eq!(server("2001:db8::1").as_deref(), Some("[2001:db8::1]:53"));
    assert_eq!(server("ns.test:dns"), None);
    assert_eq!(server(""), None);

    assert!(TsigKey::new("skiff", "hmac-md5", SECRET).is_err());
    assert!(TsigKey::new("skiff", "hmac-sha256", "").is_err());
}
