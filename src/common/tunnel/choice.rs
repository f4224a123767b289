//! Which servers an agent keeps a session with, and in which order it calls them. Pure.

use sha2::{Digest, Sha256};

use skiff_client::remote::Endpoint;

/// The servers to hold sessions with: those that the cluster advertises, plus `seed` while none of them is connected.
/// `seed` is the join address, which may be a load balancer or the only reachable one.
pub fn to_hold(seed: &Endpoint, advertised: &[Endpoint], is_up: impl Fn(&Endpoint) -> bool) -> Vec<Endpoint> {
    let needs_seed = !advertised.contains(seed) && !advertised.iter().any(is_up);
    advertised.iter().chain(needs_seed.then_some(seed)).cloned().collect()
}

/// Sorts servers by the preference of `node`. Each node has a different order, which spreads nodes evenly, also when a
/// server fails.
pub fn in_order(node: &str, servers: impl IntoIterator<Item = Endpoint>) -> Vec<Endpoint> {
    let mut servers: Vec<Endpoint> = servers.into_iter().collect();
    let weight = |server: &Endpoint| Sha256::digest(format!("{node}\n{}", server.authority()));
    servers.sort_by_cached_key(weight);
    servers.dedup();
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(host: &str) -> Endpoint {
        Endpoint { host: host.into(), port: 6443 }
    }

    #[test]
    fn the_seed_is_used_while_no_advertised_server_is_connected() {
        let (seed, advertised) = (server("lb.example.com"), [server("10.0.0.1"), server("10.0.0.2")]);
        assert_eq!(to_hold(&seed, &[], |_| false), std::slice::from_ref(&seed));
        assert_eq!(to_hold(&seed, &advertised, |_| false), [server("10.0.0.1"), server("10.0.0.2"), seed.clone()]);
        assert_eq!(to_hold(&seed, &advertised, |it| it.host == "10.0.0.2"), advertised);
        assert_eq!(to_hold(&seed, &advertised, |it| it.host == "lb.example.com").len(), 3);
        assert_eq!(to_hold(&advertised[0], &advertised, |_| false), advertised);
    }

    #[test]
    fn nodes_spread_evenly_also_after_a_server_is_lost() {
        let servers = ["a", "b", "c"].map(server);
        let firsts = |servers: &[Endpoint]| {
            let first = |number| in_order(&format!("node-{number}"), servers.to_vec()).remove(0);
            (0..300).map(first).collect::<Vec<_>>()
        };
        let (before, after) = (firsts(&servers), firsts(&servers[..2]));
        let count = |of: &[Endpoint], server| of.iter().filter(|it| *it == server).count();
        assert!(servers.iter().all(|server| (70..=130).contains(&count(&before, server))));
        assert!(servers[..2].iter().all(|server| (120..=180).contains(&count(&after, server))));
        let moved = before.iter().zip(&after).filter(|(before, after)| before != after);
        assert!(moved.into_iter().all(|(before, _)| *before == servers[2]), "only nodes of the lost server move");
    }
}
