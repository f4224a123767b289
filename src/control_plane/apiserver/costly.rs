//! Requests that can take up to a second of CPU time: to decode, merge, validate or encode a large object, or for CEL.
//!
//! They run on threads of low priority, and users take turns. A request whose client leaves while it waits costs nothing.
//! What the size of a request does not tell, its user's last requests do: after a slow one, the next ones count as costly.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::{Mutex, MutexGuard};

use super::answer::Answer;
use super::audit;
use super::authz::MASTERS;
use super::body::{self, Body};
use super::context::RequestContext;
use super::negotiate::{Format, Shape};
use super::pipeline::Api;
use skiff_base::clock::ClockRef;
use skiff_base::expiring::Expiring;
use skiff_base::service::compute;
use skiff_base::turns::{Turn, Turns};
use skiff_object::kind::{MUTATING_ADMISSION_POLICY_BINDING, VALIDATING_ADMISSION_POLICY_BINDING};
use skiff_object::status::Details;
use skiff_object::{Call, Encoding, Key, Reason, Status, User, Verb};
use skiff_resources::Resource;
use skiff_store::KeyRange;

/// A smaller object takes a few milliseconds at most, unless CEL is involved.
pub const LARGE_BYTES_MIN: usize = 64 * 1024;
/// A request that has computed for this long at a stretch was costly.
const SLOW: Duration = Duration::from_millis(10);
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
const REMEMBERED_MAX: usize = 1024;
/// Requests of one party that have given up their seat of priority and fairness.
const SEATLESS_MAX: usize = 64;

pub struct CostlyRequests {
    turns: Turns,
    seatless: Turns,
    /// The parties that have recently sent a slow request.
    slow: Mutex<Expiring<String, ()>>,
    clock: ClockRef,
}

impl CostlyRequests {
    pub fn new(clock: ClockRef) -> Self {
        Self {
            turns: compute::turns(),
            seatless: Turns::for_each(SEATLESS_MAX),
            slow: Mutex::new(Expiring::new(REMEMBERED_MAX)),
            clock,
        }
    }

    /// Runs `work` where it is, and remembers if that was a mistake.
    pub async fn measure<T>(&self, user: &User, mut work: Pin<&mut impl Future<Output = T>>) -> T {
        if user.in_group(MASTERS) {
            return work.await;
        }
        poll_fn(|context| {
            let started = self.clock.elapsed();
            let used_before = self.clock.thread_cpu_time();
            let polled = work.as_mut().poll(context);
            let now = self.clock.elapsed();

            // Elapsed time alone would blame the victims of a busy machine.
            if now.saturating_sub(started) >= SLOW && self.clock.thread_cpu_time().saturating_sub(used_before) >= SLOW {
                self.slow().put(party(user).to_owned(), (), now + REMEMBERED_FOR, now);
            }
            polled
        })
        .await
    }

    /// A request that would wait behind those of its own party must not keep a seat from others. It gets this in exchange.
    fn place_without_seat(&self, party: &str) -> Result<Option<Turn>, Status> {
        if self.turns.demand(party) == 0 {
            return Ok(None);
        }
        let refusal = || too_many(format!("{party} already has {SEATLESS_MAX} costly requests in progress"));
        self.seatless.try_take(party).map(Some).ok_or_else(refusal)
    }

    fn was_slow(&self, user: &User) -> bool {
        self.slow().get(&party(user).to_owned(), self.clock.elapsed()).is_some()
    }

    fn slow(&self) -> MutexGuard<'_, Expiring<String, ()>> {
        self.slow.lock()
    }
}

impl Api {
    /// Whether a call with a small body may be costly nevertheless. Administrators are trusted not to try.
    pub(super) fn may_be_costly(&self, resource: &Resource, call: &Call, format: Format) -> bool {
        if call.user.in_group(MASTERS) {
            return false;
        }
        let state = self.state();
        let target = &call.target;
        let is_stored_large = || {
            let namespace = if resource.is_namespaced() { target.namespace.as_str() } else { "" };
            let stored = state.get(&Key::new(&resource.stored_as, namespace, &target.name));
            stored.is_some_and(|object| object.bytes_len() >= LARGE_BYTES_MIN)
        };
        // A few kilobytes can use up the cost limit of rules and policies. Nodes write too often to pay for the doubt.
        let may_run_cel = || {
            let has_policies = [&VALIDATING_ADMISSION_POLICY_BINDING, &MUTATING_ADMISSION_POLICY_BINDING]
                .iter()
                .any(|kind| state.range(&KeyRange::resource(&kind.resource())).next().is_some());
            resource.is_custom || (has_policies && !super::authz::is_node(&call.user))
        };
        self.costly.was_slow(&call.user)
            || parses_collection(call.verb, format)
            || (!target.name.is_empty() && is_stored_large())
            || (!call.verb.is_read() && may_run_cel())
    }

    pub(super) async fn run_costly(
        self: &Arc<Self>,
        context: &RequestContext,
        work: impl Future<Output = Result<Answer, Status>> + Send + 'static,
    ) -> Result<Answer, Status> {
        let api = self.clone();
        let user = context.user.clone();
        let party = party(&context.user);
        let place = self.costly.place_without_seat(party)?;
        if place.is_some() {
            drop(context.take_seat());
        }

        let measured = async move { api.costly.measure(&user, std::pin::pin!(work)).await };
        let answer =
            compute::poll(&self.costly.turns, party, audit::within(audit::current(), measured).boxed()).await?;
        let answer = answer.map(|body| self.computed_in_turns(body, party));
        // The response is in memory until the client has read it.
        Ok(if place.is_some() { answer.map(|body| body::holding(body, place)) } else { answer })
    }

    /// A large list is encoded while it is sent, so each of its chunks is costly too.
    fn computed_in_turns(self: &Arc<Self>, body: Body, party: &str) -> Body {
        match body.size_hint().exact() {
            Some(len) if len < body::GZIP_BYTES_MIN => body,
            len => Body::new(InTurns { len, chunks: self.chunks_in_turns(body, party.to_owned()) }),
        }
    }

    fn chunks_in_turns(self: &Arc<Self>, body: Body, party: String) -> Chunks {
        let chunks = stream::unfold((self.clone(), party, body), async |(api, party, mut body)| {
            let next = async move { (body.frame().await, body) };
            let (chunk, body) = compute::poll(&api.costly.turns, &party, next.boxed()).await;
            Some((chunk?, (api, party, body)))
        });
        chunks.fuse().boxed()
    }
}

type Chunks = BoxStream<'static, Result<Frame<Bytes>, axum::Error>>;

/// Keeps the length of a body, which a stream would lose.
struct InTurns {
    len: Option<u64>,
    chunks: Chunks,
}

impl http_body::Body for InTurns {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.len = None;
        self.chunks.poll_next_unpin(context)
    }

    fn size_hint(&self) -> SizeHint {
        self.len.map(SizeHint::with_exact).unwrap_or_default()
    }
}

pub fn too_many(message: String) -> Status {
    Status::new(Reason::TooManyRequests, message).with_details(Details { retry_after_seconds: 1, ..Details::default() })
}

/// Only a list in compact JSON is copied from the stored bytes.
fn parses_collection(verb: Verb, format: Format) -> bool {
    let is_streamed = format.encoding == Encoding::Json && !format.pretty && format.shape != Shape::Table;
    verb == Verb::DeleteCollection || (verb == Verb::List && !is_streamed)
}

/// Who shares limits with `user`. A tenant can create any number of service accounts, so those of a namespace are one party.
pub fn party(user: &User) -> &str {
    let is_service_account = user.name.starts_with("system:serviceaccount:");
    user.name.rsplit_once(':').filter(|_| is_service_account).map_or(&user.name, |(namespace, _)| namespace)
}

/// Whether a body is large, or may become so through YAML aliases or the copies of a JSON patch.
pub fn is_large(body: &[u8], content_type: &str) -> bool {
    body.len() >= LARGE_BYTES_MIN
        || (content_type.contains("yaml") && body.contains(&b'&') && body.contains(&b'*'))
        || (content_type.contains("json-patch") && body.windows(4).any(|word| word == b"copy"))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use skiff_base::clock::{ManualClock, SystemClock};

    #[test]
    fn a_party_that_queues_gives_up_its_seats_up_to_a_limit() {
        let costly = CostlyRequests::new(ManualClock::starting_at(0));
        let _running = costly.turns.try_take("greedy").unwrap();
        let places: Vec<_> = (0..SEATLESS_MAX).map(|_| costly.place_without_seat("greedy").unwrap()).collect();

        assert!(places.iter().all(Option::is_some));
        assert_eq!(costly.place_without_seat("greedy").err().unwrap().code(), 429);
        assert!(costly.place_without_seat("other").unwrap().is_none());
    }

    #[test]
    fn lists_are_costly_unless_they_are_streamed() {
        let (yaml, table) =
            (Format { encoding: Encoding::Yaml, ..Format::JSON }, Format { shape: Shape::Table, ..Format::JSON });
        assert_eq!([Format::JSON, yaml, table].map(|it| parses_collection(Verb::List, it)), [false, true, true]);
        assert!(!parses_collection(Verb::Get, yaml));
    }

    #[tokio::test]
    async fn a_request_whose_thread_does_not_run_is_not_slow() {
        let costly = CostlyRequests::new(SystemClock::shared());
        let user = User::service_account("a", "x");
        costly.measure(&user, pin!(async { std::thread::sleep(2 * SLOW) })).await;
        assert!(!costly.was_slow(&user));
    }

    #[tokio::test]
    async fn a_slow_request_marks_the_accounts_of_its_namespace_for_a_while() {
        let clock = ManualClock::starting_at(0);
        let costly = CostlyRequests::new(clock.clone());
        let [slow, neighbor, other] = [("a", "x"), ("a", "y"), ("b", "x")].map(|it| User::service_account(it.0, it.1));

        costly.measure(&other, pin!(async { clock.advance(SLOW / 2) })).await;
        costly.measure(&slow, pin!(async { clock.advance(SLOW) })).await;
        assert!(costly.was_slow(&neighbor) && !costly.was_slow(&other));

        clock.advance(REMEMBERED_FOR);
        assert!(!costly.was_slow(&slow));
    }
}
