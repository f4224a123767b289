//! `/logs/`: lists and serves the files in the node's log directory. The journal (`?query=`) is not supported.
//!
//! Pods with a hostPath volume can create symbolic links there, so links that leave the directory are not followed.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use rustix::fs::{Mode, OFlags};
use tokio::io::AsyncReadExt;

use super::answer::{Answer, Failure, bytes, text};
use super::route::Query;
use skiff_base::escape;
use skiff_base::service::Scope;

const CHUNK_BYTES: usize = 32 * 1024;
const ENTRIES_MAX: usize = 10_000;

enum Content {
    Listing(String),
    File(File),
}

/// Serves the percent-encoded `path` below `root`.
pub async fn serve(root: PathBuf, path: &str, query: &Query) -> Result<Answer, Failure> {
    if query.get("query").is_some() {
        return Err(Failure::bad_request("log queries are not supported; request /logs/FILE"));
    }
    let path = escape::decode(path).into_owned();
    let mut answer = match Scope::blocking(move || open(&root, &path)).await {
        Ok(Content::Listing(html)) => bytes(StatusCode::OK, "text/html; charset=utf-8", html.into()),
        Ok(Content::File(file)) => stream(file.into()),
        Err(error) => return Err(Failure::new(StatusCode::NOT_FOUND, format!("cannot open the log: {error}"))),
    };
    answer.headers_mut().insert("X-Content-Type-Options", HeaderValue::from_static("nosniff"));
    Ok(answer)
}

fn open(root: &Path, path: &str) -> io::Result<Content> {
    let not_found = || io::Error::from(io::ErrorKind::NotFound);
    // The descriptor pins the file between the check and the read.
    let pinned =
        rustix::fs::open(root.join(path), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(|_| not_found())?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", pinned.as_raw_fd()));
    if !fs::read_link(&path)?.starts_with(root.canonicalize()?) {
        return Err(not_found());
    }
    if path.is_file() { File::open(path).map(Content::File) } else { list(&path).map(Content::Listing) }
}

fn list(directory: &Path) -> io::Result<String> {
    let link = |entry: fs::DirEntry| {
        let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
        let name = entry.file_name().to_string_lossy().into_owned();
        let href = escape::encode(&name, "");
        format!("<a href=\"{href}{slash}\">{}{slash}</a>\n", name.replace('&', "&amp;").replace('<', "&lt;"))
    };
    let mut links: Vec<String> = fs::read_dir(directory)?.flatten().take(ENTRIES_MAX).map(link).collect();
    links.sort();
    Ok(format!("<pre>\n{}</pre>\n", links.concat()))
}

fn stream(file: tokio::fs::File) -> Answer {
    let frames = futures_util::stream::try_unfold(file, |mut file| async move {
        let mut chunk = Vec::<u8>::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        io::Result::Ok((count > 0).then(|| (Frame::data(Bytes::from(chunk)), file)))
    });
    text(StatusCode::OK, "").map(|_| BodyExt::boxed(StreamBody::new(frames)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    async fn get(root: &Path, path: &str) -> Option<Bytes> {
        let answer = serve(root.to_owned(), path, &Query::default()).await.ok()?;
        Some(answer.into_body().collect().await.unwrap().to_bytes())
    }

    #[tokio::test]
    async fn only_the_log_directory_is_served() {
        let parent = tempfile::tempdir().unwrap();
        let (root, other, log) = (parent.path().join("log"), parent.path().join("other"), "line\n".repeat(20_000));
        fs::create_dir_all(root.join("pods")).unwrap();
        fs::write(root.join("pods/a <b"), &log).unwrap();
        fs::write(&other, "text").unwrap();
        symlink(root.join("pods/a <b"), root.join("inside")).unwrap();
        symlink(&other, root.join("outside")).unwrap();

        assert_eq!(get(&root, "pods").await.unwrap(), "<pre>\n<a href=\"a%20%3Cb\">a &lt;b</a>\n</pre>\n");
        for path in ["pods/a%20%3Cb", "inside"] {
            assert_eq!(get(&root, path).await.unwrap(), log);
        }
        for path in ["missing", "outside", "%2E%2E/other", other.to_str().unwrap()] {
            assert_eq!(get(&root, path).await, None, "{path}");
        }
    }
}
