//! Answers Prometheus with the metrics of this node's DNS server, which all pods of the node may read, as with CoreDNS.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use skiff_base::metrics;
use skiff_transport::listener::{Budget, Limits, WhenFull};

const CONNECTIONS_MAX: usize = 16;
const HEAD_BYTES_MAX: u64 = 16 << 10;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn serve(listener: &TcpListener) {
    let budget = Budget::new("dns-metrics", Limits::anonymous(CONNECTIONS_MAX, CONNECTIONS_MAX / 4, WhenFull::Refuse));
    let accepted = stream::repeat(()).then(|()| budget.accept(listener));
    let scrapes = accepted.for_each_concurrent(None, |(stream, _, place)| async move {
        // The client learns of a failure by itself.
        let _ = tokio::time::timeout(SCRAPE_TIMEOUT, answer(stream)).await;
        drop(place);
    });
    scrapes.await;
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}

    let mut page = String::new();
    let status = if request.starts_with("GET /metrics") {
        metrics::render_only(metrics::Endpoint::Kubelet, &mut page);
        "200 OK"
    } else {
        "404 Not Found"
    };
    let head =
        format!("HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\n", page.len());
    stream.write_all(format!("{head}Connection: close\r\n\r\n{page}").as_bytes()).await
}
