//! A dispatcher with a receiver on a socket.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use serde_json::Value;

use crate::{Alert, Dispatcher, Endpoint, Observation, Receiver, Severity, Storage};
use skiff_object::Timestamp;

const THEIR_TIME: &str = "2027-01-01T00:00:00Z";
/// The receiver refuses each message that has this subject.
const UNWELCOME: &str = "unwelcome";

/// Sends to a stand-in for Alertmanager, whose clock stands at [`THEIR_TIME`].
struct Site {
    dispatcher: Dispatcher,
    received: mpsc::Receiver<Vec<Value>>,
    _dir: tempfile::TempDir,
}

impl Site {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/api/v2/alerts", listener.local_addr().unwrap());
        let (sender, received) = mpsc::channel();
        #[expect(clippy::disallowed_methods, reason = "it ends with the test's process")]
        std::thread::spawn(move || receive(&listener, &sender));

        let dir = tempfile::tempdir().unwrap();
        let receiver = Receiver::new(Endpoint::parse(&url).unwrap(), None);
        let storage = Storage::File(dir.path().join("alerts.json"));
        Self { dispatcher: Dispatcher::open(receiver, "ship".into(), storage).await.unwrap(), received, _dir: dir }
    }

    /// Lets 30 s pass with problems of these subjects, and returns the alerts that were sent.
    async fn step(&mut self, subjects: &[String], wall: &str) -> Vec<Value> {
        // A paused clock would run through the timeout while the socket is awaited.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(30)).await;
        tokio::time::resume();

        let alert = |subject: &String| Alert {
            reason: "R".into(),
            subject: subject.clone(),
            severity: Severity::Error,
            message: String::new(),
            remedy: String::new(),
        };
        let observation = Observation { alerts: subjects.iter().map(alert).collect(), unknown: Vec::new() };
        self.dispatcher.dispatch(observation, Timestamp::parse(wall).unwrap()).await;
        self.received.try_iter().flatten().collect()
    }
}

fn receive(listener: &TcpListener, received: &mpsc::Sender<Vec<Value>>) {
    for stream in listener.incoming() {
        let mut stream = BufReader::new(stream.unwrap());
        let head = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
        let length = Vec::from_iter(head).iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());

        let mut body = vec![0; length.unwrap()];
        stream.read_exact(&mut body).unwrap();
        let status = if String::from_utf8_lossy(&body).contains(UNWELCOME) {
            "400 Bad Request"
        } else {
            received.send(serde_json::from_slice(&body).unwrap()).unwrap();
            "200 OK"
        };
        let answer = format!("HTTP/1.1 {status}\r\nDate: Fri, 01 Jan 2027 00:00:00 GMT\r\nContent-Length: 0\r\n\r\n");
        stream.get_mut().write_all(answer.as_bytes()).unwrap();
    }
}

#[tokio::test]
async fn alertmanager_hears_of_an_open_alert_again_while_others_begin() {
    let mut site = Site::start().await;
    let mut subjects = Vec::new();
    let mut mentions = 0;
    for number in 0..10 {
        subjects.push(number.to_string());
        let sent = site.step(&subjects, THEIR_TIME).await;
        mentions += sent.iter().filter(|alert| alert["labels"]["subject"] == "0").count();
    }
    assert!(mentions >= 4, "{mentions}");
}

#[tokio::test]
async fn an_alert_ends_in_alertmanagers_present_if_the_sites_clock_is_ahead() {
    let mut site = Site::start().await;
    let mut sent = Vec::new();
    for subjects in [vec!["a".to_owned()], vec!["a".to_owned()], Vec::new(), Vec::new()] {
        sent.extend(site.step(&subjects, "2028-01-01T00:00:00Z").await);
    }
    let last = sent.last().unwrap();
    assert_eq!([&last["startsAt"], &last["endsAt"]], [THEIR_TIME; 2]);
}

#[tokio::test]
async fn a_notice_that_is_refused_for_good_delays_no_other_and_stays_reported() {
    let mut site = Site::start().await;
    let mut subjects = vec![UNWELCOME.to_owned()];
    for _ in 0..20 {
        site.step(&subjects, THEIR_TIME).await;
    }

    for subject in ["a", "b", "c"] {
        subjects.push(subject.into());
        // A problem is announced at the second look.
        site.step(&subjects, THEIR_TIME).await;
        let sent = site.step(&subjects, THEIR_TIME).await;
        assert!(sent.iter().any(|alert| alert["labels"]["subject"] == subject), "{subject}");
        assert!(site.dispatcher.failure().is_some());
        site.step(&subjects, THEIR_TIME).await;
    }
}
