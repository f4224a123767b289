//! Keeps the process below its memory limit, by closing connections of the source that holds the most.
//!
//! Bodies for slow readers lie in buffers of the HTTP library, which the budget cannot count. The process's memory does.

use std::time::Duration;

use tokio::time::Instant;

use super::super::owner::MEMORY_LIMIT;
use super::Server;
use skiff_sandbox::ResidentMemory;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the allocator keeps what closed connections have freed.
const RELEASE_DELAY: Duration = Duration::from_secs(2);
/// Clients hold at most so many times what the budget has counted for them.
const UNCOUNTED_FACTOR: u64 = 128;

/// Sleeps while there are no connections.
pub async fn guard(server: &Server, memory: &ResidentMemory) {
    let mut last_shed: Option<(Instant, u64)> = None;
    loop {
        if server.budget.is_empty() {
            server.accepted.notified().await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(bytes) = memory.bytes().filter(|bytes| *bytes > memory.bytes_max) else { continue };

        let is_releasing = last_shed.is_some_and(|(at, before)| at.elapsed() < RELEASE_DELAY && bytes <= before);
        // Otherwise the routing table is too large for the limit, and closing connections would not help.
        let are_clients_the_cause = server.budget.held_bytes() as u64 * UNCOUNTED_FACTOR >= memory.bytes_max / 2;
        if !is_releasing
            && are_clients_the_cause
            && let Some(source) = server.budget.shed()
        {
            last_shed = Some((Instant::now(), bytes));
            let used = bytes >> 20;
            let limit = memory.bytes_max >> 20;
            let message = format!(
                "the ingress uses {used} of {limit} MiB and closes connections of {source}; see --child-memory-limit"
            );
            server.reporter.warn_node(MEMORY_LIMIT.reason, message);
        }
    }
}
