//! Resolves the host names of backends outside the cluster, with the node's resolver.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use skiff_base::address::is_global_unicast;
use skiff_base::expiring::Expiring;
use skiff_transport::resolver;

const NAMES_MAX: usize = 256;
/// Lookups in flight, with two sockets each.
const LOOKUPS_MAX: usize = 64;
const TTL: Duration = Duration::from_secs(30);
const FAILURE_TTL: Duration = Duration::from_secs(2);

type Answer = Result<Vec<SocketAddr>, String>;

pub struct Resolver {
    answers: Mutex<Expiring<(String, u16), Answer>>,
    lookups: Semaphore,
    started: Instant,
}

impl Default for Resolver {
    fn default() -> Self {
        Self {
            answers: Mutex::new(Expiring::new(NAMES_MAX)),
            lookups: Semaphore::new(LOOKUPS_MAX),
            started: Instant::now(),
        }
    }
}

impl Resolver {
    /// At least one address, or the reason why there is none.
    pub async fn resolve(&self, host: &(String, u16)) -> Answer {
        let answers = || self.answers.lock();
        let known = || answers().get(host, self.started.elapsed());
        if let Some(answer) = known() {
            return answer;
        }
        let _permit = self.lookups.acquire().await;
        if let Some(answer) = known() {
            return answer;
        }
        let answer = look_up(host).await.map_err(|error| error.to_string());
        let (now, ttl) = (self.started.elapsed(), if answer.is_ok() { TTL } else { FAILURE_TTL });
        answers().put(host.clone(), answer.clone(), now + ttl, now);
        answer
    }
}

async fn look_up((host, port): &(String, u16)) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = resolver::lookup(host, *port).await?;

    // The proxy runs in the host's network, whose local services pods cannot reach either.
    addresses.retain(|address| is_global_unicast(address.ip()));
    let first =
        addresses.first().ok_or_else(|| io::Error::other("loopback and link-local addresses are not allowed"))?;
    // The resolver lists a family that the node can reach first.
    let is_ipv4 = first.is_ipv4();
    addresses.retain(|address| address.is_ipv4() == is_ipv4);
    Ok(addresses)
}
