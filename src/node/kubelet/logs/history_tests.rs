//! Retiring, searching and reading for forwarding, with real files.

use std::fs::{self, File};
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::files::{LogFiles, PodId, PodRecord};
use super::forward::reader::Reader;
use super::forward::{Destination, encode};
use super::history::{Limits, trim};
use super::search::{search, skip_later};
use skiff_object::Timestamp;
use skiff_object::log_search::{Page, PageBuilder, Query};

struct Node {
    dir: tempfile::TempDir,
    files: LogFiles,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { files: LogFiles(dir.path().join("pods")), dir }
    }

    fn append(&self, path: &str, bytes: impl AsRef<[u8]>) {
        let path = self.files.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::options().create(true).append(true).open(path).unwrap().write_all(bytes.as_ref()).unwrap();
    }

    fn retire(&self, pod: &str) -> Arc<PodId> {
        let pod = PodId::parse(pod).unwrap();
        self.files.current(&pod).iter().for_each(|file| self.files.retire(file).unwrap());
        pod
    }

    fn search(&self, query: &Query) -> Page {
        search(&self.files, "n1", query, Instant::now() + Duration::from_secs(600))
    }

    fn texts(&self, query: &str) -> Vec<String> {
        let query = Query { limit: 100, ..serde_json::from_str(query).unwrap() };
        self.search(&query).lines.into_iter().map(|line| line.text).collect()
    }

    fn reader(&self) -> Reader {
        let mut reader = Reader::new(self.files.clone(), self.dir.path().join("offsets"));
        reader.follow_copies();
        reader.scan(true);
        reader
    }

    /// What a newly started forwarder sends.
    fn forward(&self) -> Vec<String> {
        let (mut reader, mut texts) = (self.reader(), Vec::new());
        while let batch @ [_, ..] = &reader.next_batch()[..] {
            let records = batch.iter().flat_map(|chunk| &chunk.records);
            texts.extend(records.map(|record| String::from_utf8_lossy(&record.text).into_owned()));
            reader.commit(batch);
        }
        texts
    }
}

fn entry(secs: i64, kind: &str, text: &str) -> String {
    format!("{} {kind} {text}\n", Timestamp::from_secs(secs).micros())
}

fn line(secs: i64, text: &str) -> String {
    entry(secs, "stdout F", text)
}

#[test]
fn searches_select_among_current_and_retired_logs() {
    let node = Node::new();
    node.append("a_web_1/main/0.log", line(1, "Größe ok") + &line(4, "ÄRGER ok"));
    node.append("a_web_2/side/0.log", line(2, "unrecorded"));
    node.append("b_db_3/main/0.log", line(3, "other"));
    let labels = [("app".to_owned(), "web".to_owned())].into_iter().collect();
    node.files.write_record(&node.retire("a_web_1"), &PodRecord { namespace_uid: "old".into(), labels }).unwrap();
    for (query, expected) in [
        ("{}", "Größe ok,unrecorded,other,ÄRGER ok"),
        (r#"{"namespace":"b"}"#, "other"),
        (r#"{"namespace":"a","namespaceUid":"old"}"#, "Größe ok,ÄRGER ok"),
        (r#"{"namespace":"a","namespaceUid":"new"}"#, ""),
        (r#"{"podPrefix":"we","container":"side"}"#, "unrecorded"),
        (r#"{"labels":[{"key":"app","operator":"NotIn","values":["web"]}]}"#, "unrecorded,other"),
        (r#"{"texts":["ärger","ok"]}"#, "ÄRGER ok"),
        (r#"{"sinceNanos":2000000000,"until":"3000000001.0.0"}"#, "unrecorded,other"),
    ] {
        assert_eq!(node.texts(query).join(","), expected, "{query}");
    }
    assert!(search(&node.files, "n1", &Query::default(), Instant::now()).failures["n1"].contains("timed out"));
}

#[test]
fn pages_of_several_nodes_contain_every_line_once() {
    let nodes = [Node::new(), Node::new()];
    // The first node's pages are limited by their size, and many lines have equal times.
    for (at, width) in [(0, 3_000), (1, 1)] {
        let lines = (0..1_000).map(|n| line(n / 7 * 2 + at as i64, &format!("{n:width$}")));
        nodes[at].append(&format!("a_p{at}_1/main/0.log"), lines.collect::<String>());
    }
    let (mut query, mut found) = (Query { limit: 900, ..Query::default() }, Vec::new());
    while found.is_empty() || query.until.is_some() {
        let mut merged = PageBuilder::new(query.limit);
        nodes.iter().rev().for_each(|node| merged.merge(node.search(&query)));
        let page = merged.finish();
        query.until = page.older;
        found.extend(page.lines.into_iter().rev());
    }
    for pod in ["p0", "p1"] {
        let numbers = found.iter().filter(|line| line.pod == pod).map(|line| line.text.trim().parse::<i64>().unwrap());
        assert!(numbers.eq((0..1_000).rev()), "{pod}");
    }
}

#[test]
fn partial_entries_are_joined_and_damage_is_skipped() {
    let (node, path, part) = (Node::new(), "a_p_1/main/0.log", "x".repeat(16_000));
    node.append(path, entry(1, "stdout P", &part) + &entry(2, "stderr F", "between") + &line(2, "end"));
    // A power cut leaves zeros before the next entry.
    node.append(path, [0; 100]);
    node.append(path, line(3, "after") + &"?".repeat(200_000) + "\n");
    node.append(path, b"1970-01-01T00:00:04Z stdout F caf\xe9\n1970-01-01T00:00:05Z stdout F unfin");
    for mut texts in [node.texts("{}"), node.forward()] {
        texts.sort();
        assert_eq!(texts, ["after", "between", "caf\u{fffd}", &format!("{part}end")]);
    }
    node.append(path, "ished\n");
    assert_eq!(node.forward(), ["unfinished"]);
}

#[test]
fn rotated_files_are_removed_first_and_all_when_they_expire() {
    let node = Node::new();
    node.append("a_quiet_1/main/0.log", line(1, "quiet"));
    node.append("a_loud_2/main/0.log.20260101-000000", line(2, "rotated"));
    node.append("a_loud_2/main/0.log", line(3, "last"));
    node.append("a_running_3/main/0.log", line(4, "running"));
    let deleted = [node.retire("a_quiet_1"), node.retire("a_loud_2")];
    let now = node.files.retired(&deleted[0])[0].changed_secs;
    let limits = Limits { age: Duration::from_secs(3_600), bytes: Some(30_000) };
    assert_eq!(trim(&node.files, &deleted, limits, now + 600), Some(Duration::from_secs(3_000)));
    assert_eq!(node.texts("{}"), ["quiet", "last", "running"]);
    assert_eq!(trim(&node.files, &deleted, limits, now + 7_200), None);
    assert_eq!(node.texts("{}"), ["running"]);
    assert!(node.files.recorded_pods().is_empty());
}

#[test]
fn forwarding_continues_after_restarts_rotation_and_deletion() {
    let (node, path) = (Node::new(), "a_p_1/main/0.log");
    node.append(path, (0..9_000).map(|n| line(1, &n.to_string())).collect::<String>());
    let unsent = node.reader().next_batch();
    let messages = encode::syslog("n1", encode::lines(&unsent)[7]);
    assert_eq!(messages, ["<14>1 1970-01-01T00:00:01.000000Z n1 main a/p - - 7"]);
    assert!(node.forward().into_iter().eq((0..9_000).map(|n| n.to_string())));
    node.append(path, line(2, "before"));
    fs::rename(node.files.0.join(path), node.files.0.join(format!("{path}.20260101-000000"))).unwrap();
    node.append(path, line(3, "after"));
    assert_eq!(node.forward(), ["before", "after"]);
    fs::write(node.files.0.join(path), line(4, "same inode")).unwrap();
    let mut scanned = node.reader();
    node.retire("a_p_1");
    assert_eq!(scanned.next_batch()[0].records[0].text, b"same inode");
    assert_eq!(node.forward(), ["same inode"]);
    assert!(node.forward().is_empty());
}

#[test]
fn a_search_for_early_lines_skips_the_later_ones_unless_the_clock_was_set_back() {
    let (node, path) = (Node::new(), "a_p_1/main/0.log");
    let filler = "x".repeat(200);
    let later: String = (100..6_000).map(|secs| line(secs, &filler)).collect();
    let until = r#"{"until":"50000000000.0.0"}"#;
    node.append(path, line(1, "early") + &later);

    let file = File::open(node.files.0.join(path)).unwrap();
    assert!(skip_later(&file, 50_000_000_000, Instant::now() + Duration::from_secs(600)).unwrap() < 300_000);
    assert_eq!(node.texts(until), ["early"]);

    node.append(path, line(2, "set back") + &later);
    assert_eq!(node.texts(until), ["early", "set back"]);
}

#[test]
fn lines_that_are_removed_unread_are_counted() {
    let node = Node::new();
    node.append("a_sent_1/main/0.log", line(1, "sent") + "unfinished");
    let mut reader = node.reader();
    assert_eq!(reader.next_batch().len(), 1);

    node.append("a_unsent_2/main/0.log", line(2, "unsent"));
    reader.survey();
    let deleted = [node.retire("a_sent_1"), node.retire("a_unsent_2")];
    reader.survey();
    assert_eq!(reader.take_lost_bytes(), 0);

    trim(&node.files, &deleted, Limits { age: Duration::ZERO, bytes: None }, 0);
    reader.survey();
    assert_eq!(reader.take_lost_bytes(), line(2, "unsent").len() as u64);
}

#[test]
fn a_copied_log_is_not_forwarded_again() {
    let (node, path) = (Node::new(), "a_p_1/main/0.log");
    node.append(path, line(1, "sent"));
    assert_eq!(node.forward(), ["sent"]);

    let copy = node.dir.path().join("copy");
    fs::copy(node.files.0.join(path), &copy).unwrap();
    fs::rename(&copy, node.files.0.join(path)).unwrap();
    node.append(path, line(2, "new"));
    assert_eq!(node.forward(), ["new"]);
}

#[test]
fn invalid_destinations_name_the_cause() {
    for (url, expected) in [
        ("SYSLOG+TCP://[2001:db8::1]", "[2001:db8::1]:514"),
        ("http://logs.example:4318", "logs.example:4318"),
        ("logs.example:4318", "expected SCHEME"),
        ("grpc://logs.example", "expected SCHEME"),
        ("http://logs.example:99999", "invalid port"),
        ("http://me:secret@logs.example", "pass credentials"),
    ] {
        let result = Destination::new(url, Default::default(), None).map_or_else(|why| why, |it| it.to_string());
        assert!(result.starts_with(expected), "{url}: {result}");
    }
}

#[test]
fn a_last_file_above_the_limit_keeps_its_first_and_last_lines() {
    let node = Node::new();
    let filler = "x".repeat(1_000);
    node.append("a_loud_1/main/0.log", line(1, "first"));
    (0..2_000).for_each(|_| node.append("a_loud_1/main/0.log", line(2, &filler)));
    node.append("a_loud_1/main/0.log", line(3, "last"));
    let deleted = [node.retire("a_loud_1")];
    let now = node.files.retired(&deleted[0])[0].changed_secs;

    let limits = Limits { age: Duration::from_secs(3_600), bytes: Some(1 << 20) };
    for _ in 0..2 {
        trim(&node.files, &deleted, limits, now);
        assert_eq!(node.texts(r#"{"texts": ["st"]}"#), ["first", "last"]);
    }
    let forwarded = node.forward();
    assert!((200..300).contains(&forwarded.len()), "{} lines", forwarded.len());
    assert!(forwarded[1..forwarded.len() - 1].iter().all(|text| *text == filler));
}
