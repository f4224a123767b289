//! Watches for external changes of links, addresses and routes.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use tokio::sync::watch;

use super::routes::PROTOCOL;
use super::{NetlinkError, OwnAddress};
use skiff_base::service::Scope;

const GROUPS: [MulticastGroup; 5] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
];
/// Debounce interval: an interface that comes up causes many events.
const DEBOUNCE: Duration = Duration::from_millis(300);

/// Counts changes that may affect routes to other machines, until the scope stops.
pub fn start(scope: &Scope) -> watch::Receiver<u64> {
    let (count, counted) = watch::channel(0);
    scope.supervise("network monitor", move || follow(count.clone()));
    counted
}

async fn follow(count: watch::Sender<u64>) -> Result<(), NetlinkError> {
    let (connection, _handle, mut messages) =
        rtnetlink::new_multicast_connection(&GROUPS).map_err(NetlinkError::Open)?;
    // Changes before the subscription were missed.
    count.send_modify(|count| *count += 1);
    let telling = async {
        while let Some(Ok((message, _))) = messages.next().await {
            let has_lost_events = matches!(message.payload, NetlinkPayload::Overrun(_));
            if has_lost_events || matches!(&message.payload, NetlinkPayload::InnerMessage(it) if is_relevant(it)) {
                tokio::time::sleep(DEBOUNCE).await;
                while messages.next().now_or_never().flatten().is_some() {}
                count.send_modify(|count| *count += 1);
            }
        }
    };
    tokio::select! {
        () = telling => (),
        _ = connection => (),
    }
    Err(NetlinkError::Open(std::io::ErrorKind::BrokenPipe.into()))
}

/// Ignores the links of pods and skiff's own changes.
fn is_relevant(message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::NewAddress(address) | RouteNetlinkMessage::DelAddress(address) => {
            OwnAddress::of(address).is_some_and(|own| !own.is_floating)
        }
        RouteNetlinkMessage::DelRoute(route) => {
            route.header.protocol == PROTOCOL || route.header.destination_prefix_length <= 1
        }
        RouteNetlinkMessage::NewRoute(route) => route.header.destination_prefix_length <= 1,
        RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link) => {
            let name = link.attributes.iter().find_map(|attribute| match attribute {
                LinkAttribute::IfName(name) => Some(name.as_str()),
                _ => None,
            });
            let is_port = link.header.interface_family == AddressFamily::Bridge;
            !is_port && name.is_some_and(|name| !name.starts_with("veth") && !name.starts_with("peer"))
        }
        _ => false,
    }
}
