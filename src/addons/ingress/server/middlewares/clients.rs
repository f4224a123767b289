//! The middlewares that tell clients apart: `ipAllowList` and `rateLimit`.

use std::net::IpAddr;
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rule::HeaderEdit;
use crate::server::report::RequestRecord;
use crate::settings::contains;
use crate::traefik::middleware::{AllowList, ClientAddress, RateGroup, RateLimit};
use crate::trust::{Fingerprint, fingerprint};
use skiff_base::expiring::Expiring;

/// Beyond this, the client whose limit ends first is forgotten.
const CLIENTS_MAX: usize = 16_384;
/// As in Traefik, a request waits for half an interval at most, and never longer than this.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// For each limited client, the time at which its bucket is full again.
pub struct Rates {
    full_at: Mutex<Expiring<Fingerprint, Duration>>,
    started: Instant,
}

pub fn admits(list: &AllowList, headers: &HeaderMap, peer: IpAddr) -> bool {
    address(&list.client, headers, peer).is_some_and(|client| contains(&list.networks, client))
}

pub async fn limit_rate(
    limit: &RateLimit,
    headers: &HeaderMap,
    record: &RequestRecord,
    edits: &mut Vec<HeaderEdit>,
) -> Result<(), StatusCode> {
    let group = match &limit.group {
        RateGroup::Header(name) => headers.get(name).map(|value| value.as_bytes().to_vec()),
        RateGroup::Address(source, ipv6_bits) => address(source, headers, record.connection.peer).map(|client| {
            let network = IpNet::new(client, *ipv6_bits).ok().filter(|_| client.is_ipv6());
            network.map_or(client, |network| network.network()).to_string().into_bytes()
        }),
    };
    // Routes that share a middleware do not share its counts.
    let route = record.rule.as_ref().map_or("", |rule| rule.source.object.key().as_str());
    let id = fingerprint([&limit.id[..], route.as_bytes(), &group.unwrap_or_default()]);

    let rates = &record.connection.server.rates;
    match rates.take(id, limit, rates.started.elapsed()) {
        Ok(Duration::ZERO) => (),
        Ok(delay) => tokio::time::sleep(delay).await,
        Err(wait) => {
            edits.push(HeaderEdit::Set(RETRY_AFTER, (wait.as_secs_f64().ceil() as u64).into()));
            return Err(StatusCode::TOO_MANY_REQUESTS);
        }
    }
    Ok(())
}

fn address(source: &ClientAddress, headers: &HeaderMap, peer: IpAddr) -> Option<IpAddr> {
    // The proxy has appended the peer, and has removed the rest unless the peer is trusted.
    let chain = headers.get("x-forwarded-for").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut hops = chain.rsplit(',').skip(1).map(|hop| hop.trim().parse::<IpAddr>().ok().map(|it| it.to_canonical()));
    match source {
        ClientAddress::Peer => Some(peer),
        ClientAddress::Depth(depth) => hops.nth(depth - 1)?,
        ClientAddress::Excluding(proxies) => hops.find(|hop| !hop.is_some_and(|hop| contains(proxies, hop)))?,
    }
}

impl Default for Rates {
    fn default() -> Self {
        Self { full_at: Mutex::new(Expiring::new(CLIENTS_MAX)), started: Instant::now() }
    }
}

impl Rates {
    /// Returns how long the request has to wait. Fails with that time if it is too long.
    fn take(&self, id: Fingerprint, limit: &RateLimit, now: Duration) -> Result<Duration, Duration> {
        let mut clients = self.full_at.lock();
        let full_at = clients.get(&id, now).unwrap_or(now).saturating_add(limit.interval);
        let delay = (full_at - now).saturating_sub(limit.interval.saturating_mul(limit.burst));
        if delay > DELAY_MAX.min(limit.interval / 2) {
            return Err(delay);
        }
        clients.put(id, full_at, full_at, now);
        Ok(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_and_then_one_request_in_each_interval() {
        let group = RateGroup::Address(ClientAddress::Peer, 128);
        let limit = RateLimit { id: [0; 16], interval: Duration::from_secs(1), burst: 2, group };
        let rates = Rates::default();
        let delay_ms = |at_ms| rates.take([0; 16], &limit, Duration::from_millis(at_ms)).ok().map(|it| it.as_millis());
        let expected = [Some(0), Some(0), None, Some(400), None, Some(0), Some(0), None];
        assert_eq!([0, 0, 0, 600, 1000, 9000, 9000, 9000].map(delay_ms), expected);
    }
}
