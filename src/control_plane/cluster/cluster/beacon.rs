//! Lets servers on one IPv4 network find each other when none knows the address of another.
//!
//! A server without a leader broadcasts its member ID to the UDP port with the number of its API. A beacon proves
//! nothing and changes nothing. It only makes the other members call its sender, and that call is authenticated both ways.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use tokio::net::UdpSocket;

use super::{Member, PeerClient};
use skiff_store::Store;

/// The pause after each call, so that forged beacons cause little work.
const CALL_PAUSE: Duration = Duration::from_millis(200);
const LISTEN_RETRY: Duration = Duration::from_secs(60);
/// Longer than a beacon, so that a datagram that only begins like one differs from it.
const DATAGRAM_BYTES_MAX: usize = 64;

fn beacon_of(id: u64) -> String {
    format!("skiff server {id:016x}")
}

fn address_of(own: &Member) -> Option<SocketAddrV4> {
    own.address.parse().ok().filter(|address: &SocketAddrV4| !address.ip().is_loopback())
}

/// Broadcasts one beacon on the network of this server's address.
pub(super) async fn send(own: &Member) {
    let Some(address) = address_of(own) else { return };
    let sending = async {
        let socket = UdpSocket::bind((*address.ip(), 0)).await?;
        socket.set_broadcast(true)?;
        socket.send_to(beacon_of(own.number()).as_bytes(), (Ipv4Addr::BROADCAST, address.port())).await
    };
    if let Err(error) = sending.await {
        tracing::debug!(%error, "cannot broadcast to the other servers");
    }
}

/// Calls the members whose beacons arrive. It begins to listen once the cluster has a second member, and never returns.
pub(super) async fn answer(peer_client: &PeerClient, store: &Store) {
    let has_others =
        store.members().wait_for(|members| members.voters.len() + members.learners.len() > 1).await.is_ok();
    let own = peer_client.watch_own().wait_for(|own| address_of(own).is_some()).await.map(|own| address_of(&own));
    let (true, Ok(Some(own))) = (has_others, own) else { return std::future::pending().await };

    loop {
        let Err(error) = listen(own.port(), peer_client, store).await;
        tracing::debug!(%error, "cannot listen for the broadcasts of other servers");
        tokio::time::sleep(LISTEN_RETRY).await;
    }
}

async fn listen(port: u16, peer_client: &PeerClient, store: &Store) -> io::Result<std::convert::Infallible> {
    // This address gets only broadcasts, which no router forwards.
    let socket = UdpSocket::bind((Ipv4Addr::BROADCAST, port)).await?;
    let mut datagram = [0; DATAGRAM_BYTES_MAX];
    loop {
        let (length, sender) = socket.recv_from(&mut datagram).await?;
        let members = store.members().borrow().clone();
        let mut others = members.voters.iter().chain(&members.learners).filter(|id| **id != store.id());
        if !others.any(|id| beacon_of(*id).as_bytes() == &datagram[..length]) {
            continue;
        }

        let address = SocketAddr::new(sender.ip(), port).to_string();
        if let Err(failure) = peer_client.hello(&address).await {
            tracing::debug!(address, status = %failure.status, "cannot reach the sender of a beacon");
        }
        tokio::time::sleep(CALL_PAUSE).await;
    }
}
