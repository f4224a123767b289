//! `kubectl proxy`: serves the API over plain HTTP, and adds the user's credentials.

use std::cell::Cell;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::stat::{Mode, umask};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either::{Left, Right};

use crate::api::escape;
use crate::manifests;
use crate::prelude::*;
use skiff_base::escape::unescape;
use skiff_object::regexp::Regexp;
use skiff_transport::resolver;

pub const COMMANDS: &[Command] = &[Command {
    name: "proxy",
    usage: "",
    about: "Serve the API on a local port, with your credentials",
    flags: &[FLAGS],
    run,
}];

const FLAGS: &str = "
    -p, --port=N  Port; 0 picks a free one [default: 8001]
    --address=IP  Address to listen on [default: 127.0.0.1]
    -u, --unix-socket=PATH  Listen on a Unix socket instead
    --api-prefix=PATH  Serve the API below this path [default: /]
    -w, --www=DIR  Also serve the files of a directory
    -P, --www-prefix=PATH  Serve these files below this path [default: /static/]
    --accept-hosts=REGEXPS  Host headers to accept [default: localhost and its addresses]
    --accept-paths=REGEXPS  Paths to accept [default: all]
    --reject-paths=REGEXPS  Paths to reject [default: exec and attach]
    --reject-methods=REGEXPS  Methods to reject [default: none]
    --disable-filter  Accept every request";

/// Flags with their defaults.
const FILTERS: [(&str, &str); 4] = [
    ("accept-hosts", r"^(localhost|127\.0\.0\.1|\[::1\])$"),
    ("accept-paths", "^"),
    ("reject-paths", "^/api/.*/pods/.*/(exec|attach)"),
    ("reject-methods", "^$"),
];
const MEDIA_TYPES: [(&str, &str); 5] = [
    ("html", "text/html"),
    ("css", "text/css"),
    ("js", "text/javascript"),
    ("json", "application/json"),
    ("svg", "image/svg+xml"),
];
const CONNECTIONS_MAX: usize = 256;
const REQUEST_BYTES_MAX: usize = 32 << 20;

type Listener = tokio_util::either::Either<TcpListener, UnixListener>;
type Stream = tokio_util::either::Either<TcpStream, UnixStream>;
type Reply = Response<Either<Incoming, Full<Bytes>>>;
/// Both sides of a connection that switches protocols.
type Upgrades = Cell<Option<(OnUpgrade, OnUpgrade)>>;

struct Proxy<'a> {
    cx: &'a Context,
    /// The patterns of each of [`FILTERS`].
    filters: Vec<Vec<Regexp>>,
}

fn run(cx: &Context) -> Result<()> {
    cx.exclusive(&["port", "unix-socket"])?;
    let mut proxy = Proxy { cx, filters: Vec::new() };
    for (flag, default) in FILTERS {
        let patterns = cx.value(flag).unwrap_or(default).split(',').map(Regexp::new);
        proxy.filters.push(patterns.collect::<Result<_, _>>().map_err(|error| anyhow!("--{flag}: {error}"))?);
    }
    if cx.on("disable-filter") && !cx.has("unix-socket") {
        eprintln!("Warning: without the filter, web pages that you open can use your credentials");
    }
    cx.api()?.runtime.block_on(async {
        let (listener, mut connections) = (listen(cx).await?, FuturesUnordered::new());
        loop {
            tokio::select! {
                stream = accept(&listener), if connections.len() < CONNECTIONS_MAX => {
                    connections.push(proxy.serve(stream?));
                }
                Some(result) = connections.next() => if let Err(error) = result {
                    cx.log(3, &format!("a connection ended: {error:#}"));
                },
            }
        }
    })
}

async fn listen(cx: &Context) -> Result<Listener> {
    if let Some(path) = cx.value("unix-socket") {
        if std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
            std::fs::remove_file(path).with_context(|| format!("cannot replace {path}"))?;
        }
        umask(Mode::S_IRWXG | Mode::S_IRWXO);
        let listener = UnixListener::bind(path).with_context(|| format!("cannot listen on {path}"))?;
        outln!("Starting to serve on {path}");
        return Ok(Right(listener));
    }
    let (address, port) = (or(cx.text("address"), "127.0.0.1"), or(cx.text("port"), "8001"));
    let port = port.parse::<u16>().context("invalid --port")?;
    let listening = async { TcpListener::bind(&resolver::lookup(address, port).await?[..]).await };
    let listener = listening.await.with_context(|| format!("cannot listen on {address}:{port}"))?;
    outln!("Starting to serve on {}", listener.local_addr()?);
    Ok(Left(listener))
}

async fn accept(listener: &Listener) -> Result<Stream> {
    Ok(match listener {
        Left(listener) => {
            let stream = listener.accept().await?.0;
            stream.set_nodelay(true)?;
            Left(stream)
        }
        Right(listener) => Right(listener.accept().await?.0),
    })
}

impl Proxy<'_> {
    async fn serve(&self, stream: Stream) -> Result<()> {
        let upgrades = &Upgrades::default();
        let service = hyper::service::service_fn(|request| async move {
            let response = self.respond(request, upgrades).await;
            Ok::<_, !>(response.unwrap_or_else(|error| reply(StatusCode::BAD_GATEWAY, format!("{error:#}\n"))))
        });
        hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await?;
        if let Some((client, server)) = upgrades.take() {
            skiff_transport::relay::bytes(TokioIo::new(client.await?), TokioIo::new(server.await?)).await?;
        }
        Ok(())
    }

    async fn respond(&self, mut request: http::Request<Incoming>, upgrades: &Upgrades) -> Result<Reply> {
        let (cx, uri) = (self.cx, request.uri().clone());
        let prefix = cx.text("api-prefix").trim_matches('/');
        let www_prefix = or(cx.text("www-prefix"), "static").trim_matches('/');
        // A prefix such as /api restricts the paths, and is not removed.
        let api_path = below(uri.path(), prefix).map(|rest| if prefix.starts_with("api") { uri.path() } else { rest });
        let file = below(uri.path(), www_prefix)
            .filter(|_| cx.has("www") && (api_path.is_none() || www_prefix.len() > prefix.len()));
        let Some(path) = file.or(api_path) else { return Ok(reply(StatusCode::NOT_FOUND, "Not Found\n")) };
        let Some(decoded) = decode(path).filter(|path| self.accepts(&request, path)) else {
            return Ok(reply(StatusCode::FORBIDDEN, "Forbidden\n"));
        };
        if file.is_some() {
            return Ok(static_file(&format!("{}{decoded}", cx.text("www")))
                .unwrap_or_else(|_| reply(StatusCode::NOT_FOUND, "Not Found\n")));
        }
        let client = upgrade::on(&mut request);
        let (mut head, body) = request.into_parts();
        let Ok(body) = Limited::new(body, REQUEST_BYTES_MAX).collect().await else {
            return Ok(reply(StatusCode::PAYLOAD_TOO_LARGE, "The body is incomplete or too large\n"));
        };
        for name in ["transfer-encoding", "expect"] {
            head.headers.remove(name);
        }
        let path = uri.query().map_or(path.into(), |query| format!("{path}?{query}"));
        let mut response =
            cx.api()?.forward(&path, http::Request::from_parts(head, Full::new(body.to_bytes()))).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            upgrades.set(Some((client, upgrade::on(&mut response))));
        }
        Ok(response.map(Either::Left))
    }

    fn accepts(&self, request: &http::Request<Incoming>, path: &str) -> bool {
        let host = request.headers().get("host").and_then(|host| host.to_str().ok()).unwrap_or_default();
        let host = host.rsplit_once(':').filter(|_| !host.ends_with(']')).map_or(host, |(name, _)| name);
        let values = [host, path, path, request.method().as_str()];
        let matches =
            self.filters.iter().zip(values).map(|(patterns, value)| patterns.iter().any(|it| it.is_match(value)));
        self.cx.on("disable-filter") || matches.eq(FILTERS.map(|(flag, _)| flag.starts_with("accept")))
    }
}

/// The rest of `path`, with its leading slash.
fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = if prefix.is_empty() { path } else { path.trim_start_matches('/').strip_prefix(prefix)? };
    Some(or(rest, "/")).filter(|rest| rest.starts_with('/'))
}

/// The path without escapes and repeated slashes, so that filters see what the server does. `None` with `.` or `..`.
fn decode(path: &str) -> Option<String> {
    let mut bytes = unescape(path, b'%', 2, 16);
    bytes.dedup_by(|a, b| *a == b'/' && *b == b'/');
    String::from_utf8(bytes).ok().filter(|path| !path.split('/').any(|part| matches!(part, "." | "..")))
}

/// A file, a directory's `index.html`, or links to its entries.
fn static_file(name: &str) -> Result<Reply> {
    let path = Path::new(name);
    let (content, extension) = if path.join("index.html").is_file() {
        (manifests::read(&format!("{name}/index.html"))?, "html")
    } else if path.is_dir() {
        let mut links = Vec::new();
        for entry in path.read_dir()?.flatten() {
            let name = escape(&entry.file_name().to_string_lossy()) + if entry.path().is_dir() { "/" } else { "" };
            links.push(format!("<a href=\"{name}\">{name}</a><br>\n"));
        }
        links.sort();
        (links.concat().into_bytes(), "html")
    } else {
        (manifests::read(name)?, name.rsplit('.').next().unwrap_or_default())
    };
    let mut response = reply(StatusCode::OK, content);
    if let Some((_, media_type)) = MEDIA_TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(extension)) {
        response.headers_mut().insert("content-type", media_type.parse()?);
    }
    Ok(response)
}

fn reply(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut response = Response::new(Either::Right(Full::new(body.into())));
    *response.status_mut() = status;
    response
}
