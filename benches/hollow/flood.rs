//! Overload: one user who sends far more lists than the server can answer.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use http::Method;
use tokio_rustls::TlsConnector;

use crate::Fleet;
use crate::connection::Connection;

pub const USER: &str = "flood";
const REQUESTS_PER_CONNECTION: usize = 200;
/// One reads all pods and sends none, the other sends a namespace.
const PATHS: [&str; 2] = ["/api/v1/pods?labelSelector=app%3Dnone", "/api/v1/namespaces/bench-0/pods"];

/// Keeps one connection full of requests until it is dropped.
pub async fn run(fleet: Arc<Fleet>, tls: TlsConnector) {
    if let Err(error) = fill_connection(&fleet, &tls).await {
        fleet.failed(&error);
    }
}

async fn fill_connection(fleet: &Arc<Fleet>, tls: &TlsConnector) -> Result<()> {
    let (connection, driver) = Connection::open(fleet, Ipv4Addr::LOCALHOST, tls).await?;
    let mut requests = tokio::task::JoinSet::new();
    for path in PATHS.iter().cycle().take(REQUESTS_PER_CONNECTION) {
        requests.spawn(repeat(connection.clone(), path));
    }
    tokio::select! {
        ended = driver => Ok(ended?),
        Some(failed) = requests.join_next() => failed?,
    }
}

async fn repeat(connection: Connection, path: &str) -> Result<()> {
    loop {
        let mut response = connection.send(Method::GET, path, "").await?;
        while response.chunk().await?.is_some() {}
    }
}
