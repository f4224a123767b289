//! Uploads, in parts if the file is large, and downloads.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;

use super::sign::Payload;
use super::unfinished::Note;
use super::{S3, S3Error, S3Request, TEXT_BYTES_MAX, refusal, xml};
use skiff_base::hex::hex;

/// Larger files are uploaded in parts of this size. S3 allows ten thousand parts.
const PART_BYTES: usize = 8 << 20;

/// Size and checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Checksum {
    bytes: u64,
    sha256: String,
}

struct Hasher {
    bytes: u64,
    hash: Sha256,
}

impl Hasher {
    fn new() -> Self {
        Self { bytes: 0, hash: Sha256::new() }
    }

    fn add(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.hash.update(part);
    }

    fn end(self) -> Checksum {
        Checksum { bytes: self.bytes, sha256: hex(&self.hash.finalize()) }
    }
}

impl S3 {
    /// Uploads a file. Returns its checksum.
    pub(super) async fn upload(&self, path: &Path, key: &str) -> Result<Checksum, S3Error> {
        const OPERATION: &str = "upload the snapshot";
        let unreadable = |source| S3Error::File { action: "read", path: path.to_owned(), source };
        let folder = path.parent().unwrap_or(path);
        self.abort_unfinished(folder).await;

        let mut file = Parts::open(path).await.map_err(unreadable)?;
        let mut sum = Hasher::new();
        let first = file.next().await.map_err(unreadable)?;
        sum.add(&first);
        if first.len() < PART_BYTES {
            let payload = Payload::of(&first);
            self.transfer(OPERATION, S3Request { body: first, ..S3Request::new(Method::PUT, key) }, payload).await?;
            return Ok(sum.end());
        }

        let response = self
            .execute(OPERATION, S3Request { query: &[("uploads", "")], ..S3Request::new(Method::POST, key) })
            .await?;
        let upload =
            xml::first(&response.text(), "UploadId").ok_or(S3Error::UnexpectedResponse { operation: OPERATION })?;
        // A full disk must not keep the snapshot from the bucket.
        let note = Note::write(folder, key, &upload).ok();

        let parts = self.upload_parts(&mut file, first, &mut sum, key, &upload, path);
        let ended = match parts.await {
            Ok(etags) => self.complete(key, &upload, &etags).await,
            Err(error) => Err(error),
        };
        let is_settled = ended.is_ok() || self.abort(key, &upload).await;
        if let Some(note) = note.filter(|_| is_settled) {
            note.discard();
        }
        ended.map(|()| sum.end())
    }

    async fn upload_parts(
        &self,
        file: &mut Parts,
        first: Bytes,
        sum: &mut Hasher,
        key: &str,
        upload: &str,
        path: &Path,
    ) -> Result<Vec<String>, S3Error> {
        const OPERATION: &str = "upload a part of the snapshot";
        let (mut etags, mut part) = (Vec::new(), first);
        while !part.is_empty() {
            let number =
                u16::try_from(etags.len() + 1).map_err(|_| S3Error::UnexpectedResponse { operation: OPERATION })?;
            let number = number.to_string();
            let query = [("partNumber", number.as_str()), ("uploadId", upload)];
            let payload = Payload::of(&part);
            let request = S3Request { query: &query, body: part, ..S3Request::new(Method::PUT, key) };
            let response = self.transfer(OPERATION, request, payload).await?;
            if response.etag.is_empty() {
                return Err(S3Error::UnexpectedResponse { operation: OPERATION });
            }
            etags.push(response.etag);
            part =
                file.next().await.map_err(|source| S3Error::File { action: "read", path: path.to_owned(), source })?;
            sum.add(&part);
        }
        Ok(etags)
    }

    async fn complete(&self, key: &str, upload: &str, etags: &[String]) -> Result<(), S3Error> {
        const OPERATION: &str = "complete the upload of the snapshot";
        let part = |(n, etag): (usize, &String)| {
            format!("<Part><PartNumber>{}</PartNumber><ETag>{}</ETag></Part>", n + 1, xml::escape(etag))
        };
        let parts: String = etags.iter().enumerate().map(part).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").into();
        let request = S3Request { query: &[("uploadId", upload)], body, ..S3Request::new(Method::POST, key) };
        let tries = AtomicU32::new(0);
        let sign = || {
            tries.fetch_add(1, Ordering::Relaxed);
            self.sign(&request)
        };
        // Some servers copy the parts, which takes minutes. Therefore only --s3-timeout applies.
        let response = self.transport.send(sign, self.config.timeout, TEXT_BYTES_MAX).await?;
        let text = response.text();
        // An error may follow after a status of 200.
        if response.status.is_success() && xml::first(&text, "ETag").is_some() {
            return Ok(());
        }
        // The upload no longer exists if an earlier try succeeded and its response was lost. The checksum is verified
        // anyway.
        if tries.load(Ordering::Relaxed) > 1 && xml::first(&text, "Code").as_deref() == Some("NoSuchUpload") {
            return Ok(());
        }
        Err(refusal(OPERATION, response.status, &text))
    }

    /// Reads `key` back and compares it. A copy that differs is deleted.
    pub(super) async fn compare(&self, key: &str, sent: &Checksum) -> Result<(), S3Error> {
        let found = match self.read(key, |_| Ok(())).await {
            Err(S3Error::Unreachable { .. }) => self.read(key, |_| Ok(())).await?, // interrupted: retry once
            found => found?,
        };
        if found == *sent {
            return Ok(());
        }
        let _ = self.execute("delete the invalid snapshot", S3Request::new(Method::DELETE, key)).await;
        let why = match found.bytes == sent.bytes {
            true => "its checksum differs".to_owned(),
            false => format!("{} bytes instead of {}", found.bytes, sent.bytes),
        };
        Err(S3Error::Corrupted { name: key.to_owned(), why })
    }

    pub(super) async fn download(&self, key: &str, path: &Path) -> Result<(), S3Error> {
        let failed = |source| S3Error::File { action: "write", path: path.to_owned(), source };
        let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
        let mut file = opened.map_err(failed)?;
        self.read(key, |part| file.write_all(part).map_err(failed)).await?;
        file.sync_all().map_err(failed)
    }

    async fn read(&self, key: &str, mut take: impl FnMut(&[u8]) -> Result<(), S3Error>) -> Result<Checksum, S3Error> {
        let opened = self.transport.open_with_retries(|| self.sign(&S3Request::new(Method::GET, key)));
        let (head, mut body) = self.with_timeout(opened).await?.into_parts();
        if !head.status.is_success() {
            let frame = self.with_timeout(async { Ok(body.frame().await) }).await?;
            let text = frame.and_then(Result::ok).and_then(|frame| frame.into_data().ok());
            return Err(refusal(
                "download the snapshot",
                head.status,
                &String::from_utf8_lossy(&text.unwrap_or_default()),
            ));
        }
        let mut sum = Hasher::new();
        while let Some(frame) = self.with_timeout(async { Ok(body.frame().await) }).await? {
            let frame = frame.map_err(|error| self.transport.unreachable(error))?;
            if let Some(part) = frame.data_ref() {
                take(part)?;
                sum.add(part);
            }
        }
        Ok(sum.end())
    }
}

/// Reads a file in parts.
struct Parts(tokio::fs::File);

impl Parts {
    async fn open(path: &Path) -> io::Result<Self> {
        tokio::fs::File::open(path).await.map(Self)
    }

    /// The next part; empty at the end of the file.
    async fn next(&mut self) -> io::Result<Bytes> {
        let mut part = Vec::with_capacity(64 << 10);
        (&mut self.0).take(PART_BYTES as u64).read_to_end(&mut part).await?;
        Ok(part.into())
    }
}
