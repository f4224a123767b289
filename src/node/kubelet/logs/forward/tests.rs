//! Replies of receivers and what follows from them, and what arrives at real sockets.

use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::delivery::Delivery;
use super::reader::{Chunk, Reader};
use super::reply::{self, Reply};
use super::{Destination, encode};
use crate::logs::files::LogFiles;
use skiff_base::problems::Problems;
use skiff_base::service::Scope;
use skiff_object::Timestamp;

/// Two rejected records, because they are "old".
const PARTIAL_SUCCESS: &[u8] = b"\x0a\x07\x08\x02\x12\x03old";

fn now() -> Timestamp {
    Timestamp::parse("2027-01-15T08:00:00Z").unwrap()
}

fn reply(status: u16, headers: &[(&str, &str)], body: &[u8]) -> Reply {
    let response = headers.iter().fold(http::Response::builder(), |it, (name, value)| it.header(*name, *value));
    reply::of_otlp(&response.status(status).body(()).unwrap().into_parts().0, body, now())
}

fn batch(texts: &[&str]) -> Vec<Chunk> {
    let dir = tempfile::tempdir().unwrap();
    let container = dir.path().join("pods/a_p_1/main");
    std::fs::create_dir_all(&container).unwrap();
    let entries: Vec<_> = texts.iter().map(|text| format!("{} stdout F {text}\n", now().micros())).collect();
    std::fs::write(container.join("0.log"), entries.concat()).unwrap();

    let mut reader = Reader::new(LogFiles(dir.path().join("pods")), dir.path().join("offsets"));
    reader.scan(false);
    reader.next_batch()
}

/// Delivers `count` lines. Returns the second and the lines of each attempt, and how many lines were rejected.
async fn attempts(count: usize, mut receiver: impl FnMut(Range<usize>) -> Reply) -> (String, usize) {
    let start = Instant::now();
    let mut log = Vec::new();
    let run_dir = tempfile::tempdir().unwrap();
    let mut delivery = Delivery::new("receiver".into(), Problems::in_dir(run_dir.path()));
    let send = |part: Range<usize>| {
        log.push(format!("{}s:{part:?}", start.elapsed().as_secs()));
        std::future::ready(receiver(part))
    };
    delivery.deliver(count, send).await;
    (log.join(" "), delivery.rejected())
}

#[test]
fn partial_success_is_read_from_protobuf_and_json() {
    let expected = Reply::Accepted { rejected: 2, message: "old".into() };
    assert_eq!(reply(200, &[], PARTIAL_SUCCESS), expected);
    assert_eq!(reply(200, &[], br#"{"partialSuccess":{"rejectedLogRecords":"2","errorMessage":"old"}}"#), expected);

    for body in ["", "\n\0", "OK", "{}", r#"{"partialSuccess":{}}"#, r#"{"partialSuccess":{"rejectedLogRecords":-1}}"#]
    {
        assert_eq!(reply(200, &[], body.as_bytes()), Reply::ACCEPTED, "{body:?}");
    }
}

#[test]
fn retry_after_has_seconds_or_a_date_and_a_limit() {
    let seconds = |headers: &[(&str, &str)]| match reply(429, headers, b"") {
        Reply::Failed { retry_after, .. } => retry_after.as_secs(),
        other => panic!("{other:?}"),
    };
    let date = ("retry-after", "Fri, 15 Jan 2027 08:02:00 GMT");

    assert_eq!(seconds(&[("retry-after", "90")]), 90);
    assert_eq!(seconds(&[date]), 120);
    assert_eq!(seconds(&[date, ("date", "Fri, 15 Jan 2027 08:01:50 GMT")]), 10);
    assert_eq!(seconds(&[date, ("date", "Fri, 15 Jan 2027 09:00:00 GMT")]), 0);
    assert_eq!(seconds(&[("retry-after", "18446744073709551615")]), 3_600);
    assert_eq!(seconds(&[("retry-after", "soon")]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_for_the_longer_of_backoff_and_retry_after() {
    let mut replies = [(429, "90"), (503, "0"), (401, ""), (200, "")].into_iter();
    let receiver = |_| replies.next().map(|(status, delay)| reply(status, &[("retry-after", delay)], b"")).unwrap();
    assert_eq!(attempts(3, receiver).await, ("0s:0..3 90s:0..3 92s:0..3 96s:0..3".into(), 0));
}

#[tokio::test(start_paused = true)]
async fn only_the_line_that_is_too_large_is_lost() {
    let receiver = |part: Range<usize>| reply(if part.contains(&1) { 413 } else { 200 }, &[], b"");
    assert_eq!(attempts(5, receiver).await, ("0s:0..5 0s:0..2 0s:0..1 0s:1..2 0s:2..5".into(), 1));
}

#[tokio::test(start_paused = true)]
async fn an_outage_after_a_split_repeats_no_accepted_line() {
    let mut statuses = [413, 200, 503, 200].into_iter();
    let receiver = |_| reply(statuses.next().unwrap(), &[], b"");
    assert_eq!(attempts(4, receiver).await, ("0s:0..4 0s:0..2 0s:2..4 1s:2..4".into(), 0));
}

#[tokio::test(start_paused = true)]
async fn rejected_lines_are_counted_and_not_sent_again() {
    assert_eq!(attempts(5, |_| reply(200, &[], PARTIAL_SUCCESS)).await, ("0s:0..5".into(), 2));
    assert_eq!(attempts(1, |_| reply(200, &[], PARTIAL_SUCCESS)).await, ("0s:0..1".into(), 1));
    assert_eq!(attempts(5, |_| reply(400, &[], b"")).await, ("0s:0..5".into(), 5));
    assert_eq!(attempts(0, |_| Reply::ACCEPTED).await, (String::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn a_lasting_failure_is_a_problem_until_a_line_is_accepted() {
    let run_dir = tempfile::tempdir().unwrap();
    let problems = Problems::in_dir(run_dir.path());
    let start = Instant::now();
    let mut seen = Vec::new();

    let receiver = |_| {
        seen.push((start.elapsed().as_secs(), problems.all().len()));
        std::future::ready(reply(if seen.len() < 7 { 401 } else { 200 }, &[], b""))
    };
    Delivery::new("receiver".into(), problems.clone()).deliver(1, receiver).await;
    assert_eq!(seen[4..], [(15, 0), (31, 1), (61, 1)]);
    assert_eq!(problems.all(), []);
}

/// Answers 413 to a request of over 2,000 bytes, and others with a partial success. Returns the body of the latter.
async fn answer(listener: &TcpListener) -> Option<String> {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();

    let fits = body.len() <= 2_000;
    let head =
        format!("HTTP/1.1 {} -\r\ncontent-length: {}\r\n\r\n", if fits { 200 } else { 413 }, PARTIAL_SUCCESS.len());
    stream.write_all(&[head.as_bytes(), PARTIAL_SUCCESS].concat()).await.unwrap();
    fits.then(|| String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn each_part_of_a_split_batch_names_its_container() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let destination = Destination::new(&url, Default::default(), None).unwrap();
    let texts = ["A", "B", "C", "D", "E", "F"].map(|letter| letter.repeat(400));
    let batch = batch(&texts.each_ref().map(String::as_str));
    let lines = encode::lines(&batch);

    let scope = Scope::root("test");
    let run_dir = tempfile::tempdir().unwrap();
    let mut delivery = Delivery::new(url, Problems::in_dir(run_dir.path()));
    let sending = delivery.deliver(lines.len(), |part| destination.send(&scope, "n1", &lines[part], now()));
    let receiving = async { [answer(&listener).await, answer(&listener).await, answer(&listener).await] };
    let both = tokio::time::timeout(Duration::from_secs(60), async { tokio::join!(sending, receiving) });
    let ((), [whole, first, second]) = both.await.unwrap();

    assert_eq!(whole, None);
    for (body, expected) in [(first.unwrap(), &texts[..3]), (second.unwrap(), &texts[3..])] {
        assert!(body.contains("k8s.container.name"));
        assert!(texts.iter().filter(|text| body.contains(*text)).eq(expected));
    }
    assert_eq!(delivery.rejected(), 4);
}

#[tokio::test]
async fn a_long_line_continues_in_further_syslog_messages() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("syslog+tcp://{}", listener.local_addr().unwrap());
    let destination = Destination::new(&url, Default::default(), None).unwrap();
    let long = "€".repeat(6_000);
    let batch = batch(&[&long, "", "short"]);
    let lines = encode::lines(&batch);

    let scope = Scope::root("test");
    let mut received = String::new();
    let receiving = async { listener.accept().await.unwrap().0.read_to_string(&mut received).await.unwrap() };
    let (reply, _) = tokio::join!(destination.send(&scope, "n1", &lines, now()), receiving);
    assert_eq!(reply, Reply::ACCEPTED);

    let mut rest = received.as_str();
    let mut texts = Vec::new();
    while let Some((length, after)) = rest.split_once(' ') {
        let (message, after) = after.split_at(length.parse().unwrap());
        assert!(message.len() <= 8_000);
        texts.push(message.strip_prefix("<14>1 2027-01-15T08:00:00.000000Z n1 main a/p - - ").unwrap());
        rest = after;
    }
    assert_eq!(texts[..3].concat(), long);
    assert_eq!(texts[3..], ["", "short"]);
}

#[tokio::test]
async fn each_line_is_one_datagram_without_framing() {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let url = format!("syslog+udp://{}", socket.local_addr().unwrap());
    let destination = Destination::new(&url, Default::default(), None).unwrap();
    let batch = batch(&["one", "two"]);
    assert_eq!(destination.send(&Scope::root("test"), "n1", &encode::lines(&batch), now()).await, Reply::ACCEPTED);

    for text in ["one", "two"] {
        let mut datagram = [0; 200];
        let len = tokio::time::timeout(crate::testing::DEADLINE, socket.recv(&mut datagram)).await.unwrap().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&datagram[..len]),
            format!("<14>1 {} n1 main a/p - - {text}", now().micros())
        );
    }
}
