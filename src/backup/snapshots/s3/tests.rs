//! S3 servers that fail or return wrong data.

use std::io::Read as _;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::*;
use skiff_base::clock::ManualClock;

/// A server that responds with `response`, which gets the method and the number of previous requests.
fn server(response: impl Fn(&str, u32) -> (u16, Vec<u8>) + Send + Sync + 'static) -> (S3Config, Arc<AtomicU32>) {
    server_of(move |head, before| response(head.split(' ').next().unwrap().to_uppercase().as_str(), before))
}

/// As [`server`], but `response` gets the request's head in lower case.
fn server_of(response: impl Fn(&str, u32) -> (u16, Vec<u8>) + Send + Sync + 'static) -> (S3Config, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let (count, counted) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let counter = counted.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut seen = Vec::new();
            let mut part = [0; 4096];
            let head_end = loop {
                let len = stream.read(&mut part).unwrap();
                seen.extend_from_slice(&part[..len]);
                if let Some(at) = seen.windows(4).position(|it| it == b"\r\n\r\n") {
                    break at + 4;
                }
                assert!(len > 0, "incomplete request");
            };
            let head = String::from_utf8_lossy(&seen[..head_end]).to_lowercase();
            let length = head.split("content-length: ").nth(1).and_then(|it| it.split("\r\n").next());
            let wanted = head_end + length.map_or(0, |it| it.parse::<usize>().unwrap());
            while seen.len() < wanted {
                let len = stream.read(&mut part).unwrap();
                seen.extend_from_slice(&part[..len]);
            }
            let (code, body) = response(&head, count.fetch_add(1, Ordering::SeqCst));
            counter.fetch_add(1, Ordering::SeqCst);
            let head = format!(
                "HTTP/1.1 {code} x\r\netag: \"e\"\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
                body.len()
            );
            stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&body)).unwrap();
        }
    });
    let config = S3Config {
        endpoint,
        bucket: "b".into(),
        lookup: Lookup::Auto,
        region: "r".into(),
        folder: String::new(),
        access_key: "id".into(),
        secret_key: "very-secret".into(),
        session_token: None,
        ca_pem: None,
        skip_verify: false,
        insecure: true,
        timeout: Duration::from_secs(20),
    };
    (config, counted)
}

fn clock() -> ClockRef {
    ManualClock::starting_at(0)
}

fn file() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.snapshot");
    std::fs::write(&path, b"all of it").unwrap();
    (dir, path)
}

#[tokio::test]
async fn uploads_are_verified() {
    for (given, expected) in [(&b"all of"[..], "6 bytes instead of 9"), (b"all of xx", "its checksum differs")] {
        let (config, requests) =
            server(move |method, _| (200, if method == "GET" { given.to_vec() } else { Vec::new() }));
        let (_dir, path) = file();
        let error = S3::new(config, clock()).unwrap().put(&path, "a.snapshot").await.unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains("other data than was uploaded"), "{error}");
        assert_eq!(requests.load(Ordering::SeqCst), 3, "put, get, and delete of the corrupt upload");
    }
}

#[tokio::test]
async fn listing_is_paginated_and_not_recursive() {
    let page = |keys: &[&str], more: &str| {
        let entry = |key: &&str| format!("<Contents><Key>{key}</Key><Size>7</Size></Contents>");
        format!("<ListBucketResult xmlns=\"x\">{}{more}</ListBucketResult>", keys.iter().map(entry).collect::<String>())
    };
    let first = page(
        &["some/where/a-1.snapshot", "some/where/deeper/b-2.snapshot", "some/where/notes"],
        "<NextContinuationToken>a&amp;b</NextContinuationToken>",
    );
    let last = page(&["some/where/c-3.snapshot.gz", "some/where/..%2f..-1.snapshot"], "<NextContinuationToken/>");
    let (config, requests) = server(move |_, before| (200, [&first, &last][before as usize].clone().into_bytes()));
    let s3 = S3::new(S3Config { folder: "some/where".into(), ..config }, clock()).unwrap();
    let names: Vec<String> = s3.list().await.unwrap().into_iter().map(|item| item.name).collect();
    assert_eq!((names, requests.load(Ordering::SeqCst)), (vec!["c-3.snapshot.gz".into(), "a-1.snapshot".into()], 2));
}

#[test]
fn invalid_endpoints_and_buckets_are_refused() {
    let (config, _) = server(|_, _| (200, Vec::new()));
    for endpoint in ["", "a b", "user@host", "host/path"] {
        let error = S3::new(S3Config { endpoint: endpoint.into(), ..config.clone() }, clock()).err();
        assert!(matches!(error, Some(S3Error::Address { .. })), "{endpoint}");
    }
    for bucket in ["", "a/b", "a b", "é"] {
        let error = S3::new(S3Config { bucket: bucket.into(), ..config.clone() }, clock()).err();
        assert!(matches!(error, Some(S3Error::Bucket { .. })), "{bucket}");
    }
}

#[tokio::test]
async fn only_transient_errors_are_retried() {
    let (config, requests) = server(|method, before| match (method, before) {
        ("PUT", 0 | 1) => (503, Vec::new()),
        ("PUT", _) => (200, Vec::new()),
        _ => (200, b"all of it".to_vec()),
    });
    let (_dir, path) = file();
    assert_eq!(S3::new(config, clock()).unwrap().put(&path, "a.snapshot").await.unwrap(), "s3://b/a.snapshot");
    assert_eq!(requests.load(Ordering::SeqCst), 4);

    let denied = b"<Error><Code>AccessDenied</Code><Message>no</Message></Error>";
    let (config, requests) = server(move |_, _| (403, denied.to_vec()));
    let error = S3::new(config, clock()).unwrap().put(&path, "a.snapshot").await.unwrap_err();
    assert!(error.to_string().contains("AccessDenied no: check --s3-access-key"), "{error}");
    assert!(!format!("{error:?}").contains("very-secret"));
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn unreachable_and_slow_servers_time_out() {
    let nobody = format!("127.0.0.1:{}", skiff_base::test_port::reserve());
    let (config, _) = server(|_, _| {
        std::thread::sleep(Duration::from_secs(5));
        (200, Vec::new())
    });
    let slow = S3Config { timeout: Duration::from_millis(300), ..config.clone() };
    let error = S3::new(slow, clock()).unwrap().list().await.unwrap_err();
    assert!(matches!(error, S3Error::Timeout { .. }), "{error}");
    let gone = S3Config { endpoint: nobody, ..config };
    let error = S3::new(gone, clock()).unwrap().list().await.unwrap_err();
    assert!(matches!(error, S3Error::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn uploads_include_content_md5() {
    let (config, _) = server_of(|head, _| match head.split(' ').next() {
        Some("put") if !head.contains("\r\ncontent-md5: hqw9ibafu2f6heov9nk1sw==\r\n") => {
            (400, b"<Error><Code>InvalidRequest</Code></Error>".to_vec())
        }
        Some("put") => (200, Vec::new()),
        _ => (200, b"all of it".to_vec()),
    });
    let (_dir, path) = file();
    S3::new(config, clock()).unwrap().put(&path, "a.snapshot").await.unwrap();
}

#[test]
fn bucket_addressing_is_detected_or_configured() {
    let (config, _) = server(|_, _| (200, Vec::new()));
    let address = |endpoint: &str, bucket: &str, lookup| {
        let config = S3Config { endpoint: endpoint.into(), bucket: bucket.into(), lookup, ..config.clone() };
        let s3 = S3::new(config, clock()).unwrap();
        format!("{}{}", s3.host, s3.root)
    };
    assert_eq!(address("s3.amazonaws.com", "b", Lookup::Auto), "b.s3.amazonaws.com/");
    assert_eq!(address("s3.eu-west-1.amazonaws.com:443", "b", Lookup::Auto), "b.s3.eu-west-1.amazonaws.com:443/");
    assert_eq!(address("s3.amazonaws.com", "b.c", Lookup::Auto), "s3.amazonaws.com/b.c/");
    assert_eq!(address("s3.amazonaws.com", "b", Lookup::Path), "s3.amazonaws.com/b/");
    assert_eq!(address("minio:9000", "b", Lookup::Auto), "minio:9000/b/");
    assert_eq!(address("cos.example", "b", Lookup::Dns), "b.cos.example/");

    let regional = S3Config { endpoint: "s3.amazonaws.com".into(), region: "eu-south-1".into(), ..config.clone() };
    assert_eq!(S3::new(regional, clock()).unwrap().host, "b.s3.eu-south-1.amazonaws.com");
}

/// A file with two parts.
fn large_file() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
    let (dir, path) = file();
    let text = vec![b'x'; (8 << 20) + 1];
    std::fs::write(&path, &text).unwrap();
    (dir, path, text)
}

#[tokio::test]
async fn completing_an_upload_survives_errors_with_status_200() {
    let (_dir, path, text) = large_file();
    let completions = Arc::new(AtomicU32::new(0));
    let count = completions.clone();
    let (mut config, _) = server_of(move |head, _| {
        let line = head.lines().next().unwrap();
        match line.split(' ').next() {
            Some("post") if line.contains("uploads=") => (200, b"<R><UploadId>u</UploadId></R>".to_vec()),
            Some("post") => match count.fetch_add(1, Ordering::SeqCst) {
                0 => (200, b"<?xml version=\"1.0\"?>\n  <Error><Code>InternalError</Code></Error>".to_vec()),
                1 => (400, b"<Error><Code>SlowDown</Code></Error>".to_vec()),
                _ => (404, b"<Error><Code>NoSuchUpload</Code></Error>".to_vec()),
            },
            Some("get") => (200, text.clone()),
            _ => (200, Vec::new()),
        }
    });
    config.timeout = Duration::from_secs(60);
    let s3 = S3::new(config, clock()).unwrap();
    s3.put(&path, "a.snapshot").await.unwrap();
    assert_eq!(completions.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn an_upload_that_was_cut_off_is_aborted_by_the_next_one() {
    let (dir, path) = file();
    let deletions = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let seen = deletions.clone();
    let (config, _) = server_of(move |head, _| {
        seen.lock().extend(head.strip_prefix("delete ").and_then(|rest| rest.split(' ').next()).map(str::to_owned));
        (200, b"all of it".to_vec())
    });
    drop(unfinished::Note::write(dir.path(), "old.snapshot", "ended").unwrap());
    let _running = unfinished::Note::write(dir.path(), "other.snapshot", "running").unwrap();

    let s3 = S3::new(config, clock()).unwrap();
    for _ in 0..2 {
        s3.put(&path, "a.snapshot").await.unwrap();
    }
    assert_eq!(*deletions.lock(), ["/b/old.snapshot?uploadid=ended"]);
}

#[test]
fn only_a_refusal_that_needs_an_operator_is_permanent() {
    let is_permanent = |error: S3Error| crate::repositories::Error::from(error).is_permanent();
    for (status, code, expected) in [
        (StatusCode::FORBIDDEN, "SignatureDoesNotMatch", true),
        (StatusCode::NOT_FOUND, "NoSuchBucket", true),
        (StatusCode::MOVED_PERMANENTLY, "PermanentRedirect", true),
        (StatusCode::BAD_REQUEST, "RequestTimeout", false),
        (StatusCode::SERVICE_UNAVAILABLE, "SlowDown", false),
    ] {
        let error = refusal("upload", status, &format!("<Error><Code>{code}</Code></Error>"));
        assert_eq!(is_permanent(error), expected, "{code}");
    }

    assert!(is_permanent(S3Error::Bucket { bucket: "a/b".into() }));
    assert!(!is_permanent(S3Error::Timeout { endpoint: "e".into(), seconds: 1 }));
}

#[test]
fn a_printed_configuration_has_no_credentials() {
    let (config, _) = server(|_, _| (200, Vec::new()));
    let config = S3Config { session_token: Some("sesame".into()), ..config };
    assert_eq!(format!("{config:?}"), format!("bucket b at {}", config.endpoint));
}
