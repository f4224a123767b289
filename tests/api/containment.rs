//! A real server among clients that hold connections, and under systemd's watchdog.

use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UnixDatagram};
use tokio::time::timeout;

use crate::objects::Objects;
use crate::server::Server;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn silent_connections_make_room_for_a_user_at_the_same_address() {
    let server = Server::start_with(&["--max-anonymous-connections-per-ip=4"]).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(("127.0.0.1", server.port())).await.unwrap());
    }

    // The handshake timeout would close them too, but without a count in the metric.
    assert_eq!(timeout(TIMEOUT, silent[0].read(&mut [0])).await.unwrap().unwrap_or(0), 0);
    let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
    let metrics = server.admin().await.request_text(request).await.unwrap();
    let limited =
        metrics.lines().find_map(|line| line.strip_prefix(r#"skiff_listener_limited_total{listener="api"} "#));
    assert!(limited.unwrap().parse::<u32>().unwrap() >= 16, "{limited:?}");
}

#[tokio::test]
async fn the_watchdog_is_requested_and_fed() {
    let mut server = Server::start().await;
    let path = server.path("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    server.kill();
    server.variables = vec![("NOTIFY_SOCKET", path.display().to_string()), ("WATCHDOG_USEC", "400000".into())];
    server.launch().await;

    for expected in ["READY=1", "WATCHDOG_USEC=400000", "WATCHDOG=1", "WATCHDOG=1"] {
        let mut message = [0; 64];
        let len = timeout(TIMEOUT, manager.recv(&mut message)).await.unwrap().unwrap();
        assert_eq!(str::from_utf8(&message[..len]), Ok(expected));
    }
}

#[tokio::test]
async fn safe_mode_serves_the_api_and_runs_no_controller() {
    let mut server = Server::start_with(&["--safe-mode"]).await;
    let account = "/api/v1/namespaces/repair/serviceaccounts/default";
    let api = Objects(server.admin().await);
    api.apply("/api/v1/namespaces/repair", "Namespace", "spec: {}").await;
    let metrics = server.admin().await.request_text(http::Request::get("/metrics").body(Vec::new()).unwrap()).await;
    let tasks: Vec<String> =
        metrics.unwrap().lines().filter(|it| it.starts_with("skiff_tasks")).map(Into::into).collect();
    for (name, runs) in [("api listener", true), ("cache watch", false), ("leadership", false), ("snapshots", false)] {
        assert_eq!(tasks.iter().any(|line| line.contains(name)), runs, "{name}: {tasks:?}");
    }

    server.kill();
    server.args.retain(|arg| arg != "--safe-mode");
    server.launch().await;
    Objects(server.admin().await).until_has(account, "ServiceAccount").await;
}
