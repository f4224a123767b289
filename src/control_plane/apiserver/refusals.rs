//! The requests that this server keeps refusing to pods, for `skiff status`.
//!
//! A program that lacks a right usually stays ready and tries again, so no object shows that it does not work.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::authz::{AuthorizationAttributes, Decision, ResourceRef};
use crate::pipeline::Api;
use crate::request::RequestLine;
use skiff_object::{Target, User};

const POD_UID: &str = "authentication.kubernetes.io/pod-uid";
const PODS_MAX: usize = 256;
const PODS_OF_NAMESPACE_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 1024;
/// A program may try once at its start what it is allowed to do.
const LASTING_MIN: Duration = Duration::from_secs(10);
const COUNT_MIN: u32 = 3;
const REMEMBERED_FOR: Duration = Duration::from_secs(300);

/// By the UID of the pod.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<HashMap<String, Refused>>);

/// The last request of a series.
#[derive(Clone)]
struct Refused {
    user: Arc<User>,
    verb: &'static str,
    target: Target,
    count: u32,
    first: Duration,
    last: Duration,
}

impl Refusals {
    pub(crate) fn record(&self, user: &Arc<User>, line: &RequestLine, now: Duration) {
        let uid = user.extra.get(POD_UID).and_then(|values| values.first());
        let (Some(uid), Some(target)) = (uid, &line.target) else { return };
        if line.path.len() > PATH_BYTES_MAX {
            return;
        }

        let mut all = self.current(now);
        let neighbours = all.values().filter(|it| namespace_of(&it.user) == namespace_of(user)).count();
        let (count, first) = match all.get(uid) {
            Some(earlier) => (earlier.count.saturating_add(1), earlier.first),
            None if all.len() < PODS_MAX && neighbours < PODS_OF_NAMESPACE_MAX => (1, now),
            None => return,
        };
        let refused = Refused { user: user.clone(), verb: line.verb, target: target.clone(), count, first, last: now };
        all.insert(uid.clone(), refused);
    }

    fn current(&self, now: Duration) -> MutexGuard<'_, HashMap<String, Refused>> {
        let mut all = self.0.lock();
        all.retain(|_, refused| now < refused.last + REMEMBERED_FOR);
        all
    }
}

/// By the UID of each pod that has been refused for a while, the answer that its last request would still get.
///
/// An empty `namespace` means all.
pub async fn lasting(api: &Api, namespace: &str) -> HashMap<String, String> {
    let mut all = api.refusals.current(api.clock.elapsed()).clone();
    all.retain(|_, it| it.count >= COUNT_MIN && it.last >= it.first + LASTING_MIN);
    all.retain(|_, it| namespace.is_empty() || namespace_of(&it.user) == Some(namespace));

    let mut found = HashMap::new();
    for (uid, refused) in all {
        let ask = AuthorizationAttributes::resource(&refused.user, refused.verb, ResourceRef::from(&refused.target));
        if let Decision::Refused(refusal) = api.authz.decide_async(&ask).await {
            found.insert(uid, refusal.status(&ask).message);
        }
    }
    found
}

/// The name is `system:serviceaccount:NAMESPACE:NAME`.
fn namespace_of(account: &User) -> Option<&str> {
    account.name.split(':').nth(2)
}
