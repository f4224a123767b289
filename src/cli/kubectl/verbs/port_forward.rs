//! `kubectl port-forward`. Each connection has its own WebSocket, so a slow or failed one does not affect the others.

use std::net::IpAddr;

use bytes::BytesMut;
use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;

use crate::api::Api;
use crate::prelude::*;
use crate::stream::{self, CHUNK_BYTES, PING_INTERVAL};
use skiff_transport::spdy::{self, Frame};

pub const COMMANDS: &[Command] = &[Command {
    name: "port-forward",
    usage: "POD | TYPE/NAME [LOCAL:]REMOTE...",
    about: "Forward local ports to a pod",
    flags: &["--address=ADDRESSES  IP addresses to listen on [default: localhost]", pods::RUNNING_TIMEOUT],
    run,
}];

const CONNECTIONS_MAX: usize = 256;
const ERROR_STREAM: u32 = 1;
const DATA_STREAM: u32 = 3;

fn run(cx: &Context) -> Result<()> {
    ensure!(cx.words.len() > 1, "TYPE/NAME and list of ports are required for port-forward");
    let item = select::one(cx, "pods", &cx.words[0])?;
    let pod = pods::of(cx, &item)?.swap_remove(0);
    let phase = pod.text("status.phase");
    ensure!(phase == "Running", "unable to forward port because pod is not running. Current status={phase}");
    let ports = cx.words[1..].iter().map(|word| ports(word, &item, &pod)).collect::<Result<Vec<_>>>()?;
    let addresses = or(&cx.list("address").join(","), "localhost").replace("localhost", "127.0.0.1,::1");
    let addresses = addresses
        .split(',')
        .map(|text| text.parse().map_err(|_| anyhow!("{text} is not a valid IP")))
        .collect::<Result<Vec<_>>>()?;
    let api = cx.api()?;
    api.runtime.block_on(async {
        let listeners = listen(&addresses, &ports).await?;
        let mut connections = FuturesUnordered::new();
        loop {
            let accepting = select_all(listeners.iter().map(|(listener, _)| Box::pin(listener.accept())));
            tokio::select! {
                (accepted, at, _) = accepting, if connections.len() < CONNECTIONS_MAX => {
                    outln!("Handling connection for {}", listeners[at].0.local_addr()?.port());
                    connections.push(forward(api, &pod, accepted?.0, listeners[at].1));
                }
                Some(result) = connections.next() => match result {
                    Err(error) if status_code(&error) != 0 => bail!("lost connection to pod: {error}"),
                    Err(error) => eprintln!("error forwarding a connection: {error:#}"),
                    Ok(()) => (),
                },
            }
        }
    })
}

/// Returns each listener with its remote port. One address for each port is enough: many machines have no IPv6.
async fn listen(addresses: &[IpAddr], ports: &[(u16, u16)]) -> Result<Vec<(TcpListener, u16)>> {
    let mut listeners = Vec::new();
    for (mut local, remote) in ports.iter().copied() {
        let mut errors = Vec::new();
        for address in addresses {
            match TcpListener::bind((*address, local)).await {
                Ok(listener) => {
                    local = listener.local_addr()?.port();
                    outln!("Forwarding from {} -> {remote}", listener.local_addr()?);
                    listeners.push((listener, remote));
                }
                Err(error) => errors.push(error),
            }
        }
        ensure!(errors.len() < addresses.len(), "unable to listen on port {local}: {}", errors[0]);
    }
    Ok(listeners)
}

/// The local port and the container port for an argument.
fn ports(word: &str, item: &Tree, pod: &Tree) -> Result<(u16, u16)> {
    let (local, remote) = word.split_once(':').map_or((None, word), |(local, remote)| (Some(or(local, "0")), remote));
    let number = |text: &str| text.parse::<u16>().map_err(|_| anyhow!("invalid port {text:?}"));
    let container_port = |text: &str| {
        let mut named = pods::containers(pod).into_iter().map(|container| container.find("ports", "name", text));
        number(&named.find(|port| !port.is_null()).map_or(text.into(), |port| port.show("containerPort")))
    };
    let (default, remote) = if item.kind() == "Service" {
        let port = item.items("spec.ports").iter().find(|port| port.show("port") == remote || port["name"] == remote);
        let port = port.ok_or_else(|| anyhow!("Service {} does not have a service port {remote}", item.name()))?;
        (number(&port.show("port"))?, container_port(&port.show("targetPort"))?)
    } else {
        (container_port(remote)?, container_port(remote)?)
    };
    Ok((local.map_or(Ok(default), number)?, remote))
}

async fn forward(api: &Api, pod: &Item, mut local: TcpStream, port: u16) -> Result<()> {
    let socket = stream::connect(api, Request::get(&pod.path("portforward")), "SPDY/3.1+portforward.k8s.io").await?;
    local.set_nodelay(true)?;
    let ((mut sink, mut source), (mut reader, mut writer)) = (socket.split(), local.split());
    // The runtime drops data that arrives before it has replied to both streams.
    let is_accepted = tokio::sync::Notify::new();
    let sending = async {
        let mut frames = spdy::Writer::default();
        for (id, kind) in [(ERROR_STREAM, "error"), (DATA_STREAM, "data")] {
            sink.send(Message::Binary(
                frames.open(id, &[("streamtype", kind), ("port", &port.to_string()), ("requestid", "0")]),
            ))
            .await?;
        }
        let (mut buffer, mut is_open) = (vec![0; CHUNK_BYTES], true);
        is_accepted.notified().await;
        loop {
            let message = tokio::select! {
                len = reader.read(&mut buffer), if is_open => {
                    let data = &buffer[..len?];
                    is_open = !data.is_empty();
                    Message::Binary(spdy::data(DATA_STREAM, data, !is_open))
                }
                () = tokio::time::sleep(PING_INTERVAL) => Message::Ping(Default::default()),
            };
            sink.send(message).await?;
        }
    };
    let receiving = async {
        let (mut buffer, mut ended, mut replies) = (BytesMut::new(), 0, 0);
        while ended < 2
            && let Some(message) = source.next().await
        {
            if let Message::Binary(data) = message? {
                buffer.extend_from_slice(&data);
            }
            while let Some(frame) = spdy::read(&mut buffer)? {
                match frame {
                    Frame::Data { stream, data, is_last } => {
                        ensure!(stream == DATA_STREAM || data.is_empty(), "{}", String::from_utf8_lossy(&data));
                        writer.write_all(&data).await?;
                        ended += usize::from(is_last);
                    }
                    Frame::Reset { stream: DATA_STREAM } | Frame::GoAway => return Ok(()),
                    Frame::Reset { .. } => ended += 1,
                    Frame::Other if replies == 1 => is_accepted.notify_one(),
                    Frame::Other => replies += 1,
                    Frame::Open { .. } | Frame::Ping { .. } => (),
                }
            }
        }
        Ok(())
    };
    tokio::select! {
        result = sending => result,
        result = receiving => result,
    }
}
