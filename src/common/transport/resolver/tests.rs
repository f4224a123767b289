//! Lookups with files in a temporary directory and name servers on the loopback interface.

use std::time::Duration;

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use super::*;

const ZONE: [(&str, &str); 5] = [
    ("db.lan.", "192.0.2.1"),
    ("db.lan.", "2001:db8::1"),
    ("a.b.", "192.0.2.2"),
    ("a.b.lan.", "192.0.2.3"),
    ("large.", "192.0.2.4"),
];

/// 127.0.0.1 serves [`ZONE`], 127.0.0.2 refuses every query, and 127.0.0.3 has no server.
struct Machine {
    etc: tempfile::TempDir,
    port: u16,
}

impl Machine {
    async fn new() -> Self {
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let port = tcp.local_addr().unwrap().port();
        let refusing = UdpSocket::bind(("127.0.0.2", port)).await.unwrap();

        tokio::spawn(serve_udp(udp, |response| {
            if response.queries[0].name().to_ascii() == "large." {
                response.answers.clear();
                response.metadata.truncation = true;
            }
        }));
        tokio::spawn(serve_udp(refusing, |response| {
            response.answers.clear();
            response.metadata.response_code = ResponseCode::Refused;
        }));
        tokio::spawn(async move {
            loop {
                tokio::spawn(serve_tcp(tcp.accept().await.unwrap().0));
            }
        });
        Self { etc: tempfile::tempdir().unwrap(), port }
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.etc.path().join(file), content).unwrap();
    }

    /// The addresses, or the error.
    async fn resolve(&self, host: &str) -> String {
        match resolve(host, self.etc.path(), self.port).await {
            Ok(addresses) => addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        }
    }
}

fn respond(query: &[u8]) -> Message {
    let query = Message::from_vec(query).unwrap();
    let question = &query.queries[0];
    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.queries.push(question.clone());
    response.metadata.response_code = ResponseCode::NXDomain;

    for (_, ip) in ZONE.iter().filter(|(name, _)| *name == question.name().to_ascii()) {
        let ip: IpAddr = ip.parse().unwrap();
        response.metadata.response_code = ResponseCode::NoError;
        if ip.is_ipv4() == (question.query_type() == RecordType::A) {
            response.answers.push(Record::from_rdata(question.name().clone(), 60, RData::from(ip)));
        }
    }
    response
}

async fn serve_udp(socket: UdpSocket, change: fn(&mut Message)) {
    let mut buffer = [0; 1500];
    while let Ok((len, client)) = socket.recv_from(&mut buffer).await {
        let mut response = respond(&buffer[..len]);
        change(&mut response);
        socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
    }
}

async fn serve_tcp(mut stream: TcpStream) -> io::Result<()> {
    loop {
        let mut query = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut query).await?;
        let response = respond(&query).to_vec().unwrap();
        stream.write_u16(response.len() as u16).await?;
        stream.write_all(&response).await?;
    }
}

#[tokio::test]
async fn the_hosts_file_comes_first_and_changes_apply_at_once() {
    let machine = Machine::new().await;
    assert_eq!(machine.resolve("db.lan").await, "192.0.2.1 2001:db8::1");

    machine.write("hosts", b"# caf\xe9\r\nnonsense db.lan\r\n10.0.0.1\tdb DB.lan # a.b\r\n");
    assert_eq!(machine.resolve("db.LAN.").await, "10.0.0.1");
    assert_eq!(machine.resolve("a.b").await, "192.0.2.2");
    assert_eq!(machine.resolve("app.localhost").await, "127.0.0.1 ::1");
}

#[tokio::test]
async fn ndots_decides_whether_the_search_list_comes_first() {
    let machine = Machine::new().await;
    machine.write("resolv.conf", "search old\nsearch . home lan\n");
    assert_eq!(machine.resolve("db").await, "192.0.2.1 2001:db8::1");
    assert_eq!(machine.resolve("a.b").await, "192.0.2.2");
    assert_eq!(machine.resolve("db.").await, "lookup db.: no such host");

    machine.write("resolv.conf", "domain lan\noptions unknown ndots:2\n");
    assert_eq!(machine.resolve("a.b").await, "192.0.2.3");
}

#[tokio::test]
async fn stopped_and_refusing_servers_are_passed_without_waiting() {
    let machine = Machine::new().await;
    machine
        .write("resolv.conf", "options timeout:30\nnameserver 127.0.0.3\nnameserver 127.0.0.2\nnameserver 127.0.0.1");
    let found = tokio::time::timeout(Duration::from_secs(25), machine.resolve("a.b")).await;
    assert_eq!(found.unwrap(), "192.0.2.2");

    machine.write("resolv.conf", "nameserver 127.0.0.2\nnameserver 127.0.0.3");
    assert_eq!(machine.resolve("a.b").await, format!("lookup a.b on 127.0.0.2:{}: Query Refused", machine.port));
}

#[tokio::test]
async fn a_silent_server_leaves_time_for_the_next() {
    let machine = Machine::new().await;
    let _silent = UdpSocket::bind(("127.0.0.3", machine.port)).await.unwrap();
    machine.write("resolv.conf", "options timeout:1 attempts:5\nnameserver 127.0.0.3\nnameserver 127.0.0.1");
    assert_eq!(machine.resolve("a.b").await, "192.0.2.2");
}

#[tokio::test]
async fn a_truncated_response_is_fetched_over_tcp() {
    assert_eq!(Machine::new().await.resolve("large.").await, "192.0.2.4");
}

#[tokio::test]
async fn addresses_need_no_lookup() {
    for (host, expected) in [("192.0.2.1", "192.0.2.1:1"), ("[::1]", "[::1]:1"), ("fe80::1%lo", "[fe80::1%1]:1")] {
        assert_eq!(lookup(host, 1).await.unwrap(), [expected.parse().unwrap()]);
    }
}

#[test]
fn the_default_search_list_is_the_domain_of_the_machine() {
    let config = ResolvConf::parse("", "node.lan", DNS_PORT);
    assert_eq!(config.candidates("db"), ["db.lan.", "db."]);
    for not_a_name in ["", "127.1", "2130706433", "0x7f000001"] {
        assert!(config.candidates(not_a_name).is_empty(), "{not_a_name}");
    }
}
