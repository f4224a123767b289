//! Service account token authentication: verifies the token and that its bound objects exist.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::legacy::{self, LegacyUse};
use super::{Grounds, Objects, Refused, TokenUser, secret_text};
use crate::audit;
use skiff_object::{Key, Timestamp, User};
use skiff_security::same_secret;
use skiff_security::tokens::{Bound, Claims, Ref, TokenKey};

/// Capacity of the cache of verified signatures. Verification is by far the slowest step.
const REMEMBERED_MAX: usize = 4096;
/// Tokens stay valid this long after their object's deletion timestamp, so that work can finish.
const DELETION_LEEWAY: Duration = Duration::from_secs(60);

pub struct ServiceAccounts {
    key: Arc<TokenKey>,
    /// New tokens use the first; all are accepted.
    issuers: Vec<String>,
    /// The API server's audiences.
    audiences: Vec<String>,
    remembered: Mutex<HashMap<[u8; 32], Arc<Claims>>>,
}

impl ServiceAccounts {
    pub fn new(key: Arc<TokenKey>, issuers: Vec<String>, audiences: Vec<String>) -> Self {
        Self { key, issuers, audiences, remembered: Mutex::default() }
    }

    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// For tokens without audiences: the API server's audiences that are in `asked`, or all if it is empty.
    pub fn own_of(&self, asked: &[String]) -> Vec<String> {
        match asked.is_empty() {
            true => self.audiences.clone(),
            false => asked.iter().filter(|audience| self.audiences.contains(audience)).cloned().collect(),
        }
    }

    pub fn user(
        &self,
        token: &str,
        audiences: &[String],
        objects: &dyn Objects,
        used: &LegacyUse,
        now: Timestamp,
    ) -> Result<TokenUser, Refused> {
        let claims = self.claims(token, now)?;
        let wanted = if audiences.is_empty() { self.audiences.clone() } else { audiences.to_vec() };
        // Legacy tokens name no audience and are for the API alone.
        let meant = if claims.is_legacy() { &self.audiences } else { &claims.aud };
        let audiences: Vec<String> = wanted.iter().filter(|audience| meant.contains(audience)).cloned().collect();
        if audiences.is_empty() {
            let (meant, asked) = (quoted(meant), quoted(&wanted));
            return Err(Refused::because(format!(
                "token audiences {meant} is invalid for the target audiences {asked}"
            )));
        }
        let bound = claims.bound().ok_or_else(|| Refused::because("token without kubernetes.io claims"))?;
        if claims.sub != format!("system:serviceaccount:{}:{}", bound.namespace, bound.serviceaccount.name) {
            return Err(Refused::because("token subject does not match its service account claims"));
        }
        check_bound(&claims, &bound, token, objects, now)?;
        if claims.is_legacy() {
            legacy::check(&bound, &claims.sub, objects, used, now)?;
        } else if let Some(late) = bound.warnafter.map(|after| now.as_secs() - after).filter(|late| *late > 0) {
            audit::annotate("authentication.k8s.io/stale-token", || {
                format!("subject: {}, seconds after warning threshold: {late}", claims.sub)
            });
        }
        Ok(TokenUser { user: user_of(&claims, &bound), audiences })
    }

    /// Returns what [`ServiceAccounts::user`] depends on, or `None` if this is no valid token of a service account.
    pub(crate) fn grounds(&self, token: &str, objects: &dyn Objects, now: Timestamp) -> Option<Grounds> {
        let claims = self.claims(token, now).ok()?;
        let bound = claims.bound()?;
        let key = |resource: &str, object: &Ref| Key::of(resource, &bound.namespace, &object.name);

        let mut keys = vec![key("serviceaccounts", &bound.serviceaccount)];
        keys.extend(bound.secret.as_ref().map(|secret| key("secrets", secret)));
        match (&bound.pod, &bound.node) {
            (Some(pod), _) => keys.push(key("pods", pod)),
            (None, Some(node)) => keys.push(Key::of("nodes", "", &node.name)),
            (None, None) => (),
        }

        // An object that a finalizer holds ends the token without another change.
        let deletions = keys.iter().filter_map(|key| objects.get(key)?.meta().deletion_timestamp());
        let until_secs = deletions.map(|since| (since + DELETION_LEEWAY).as_secs()).chain(claims.exp).min();
        Some(Grounds { objects: keys, until_secs })
    }

    fn claims(&self, token: &str, now: Timestamp) -> Result<Arc<Claims>, Refused> {
        let digest: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        let known = self.remembered.lock().get(&digest).cloned();
        if let Some(claims) = known {
            claims.check(&self.issuers, now.as_secs()).map_err(Refused::because)?;
            return Ok(claims);
        }
        let claims = Arc::new(self.key.verify(token, &self.issuers, now.as_secs()).map_err(Refused::because)?);
        let mut remembered = self.remembered.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(digest, claims.clone());
        Ok(claims)
    }
}

/// Formats a string list as Go does.
fn quoted(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(" "))
}

fn check_bound(
    claims: &Claims,
    bound: &Bound,
    token: &str,
    objects: &dyn Objects,
    now: Timestamp,
) -> Result<(), Refused> {
    // A legacy token never expires, so deleting its Secret or account is the only way to revoke it.
    let is_within_leeway = |since: Timestamp| !claims.is_legacy() && since + DELETION_LEEWAY >= now;
    let alive = |resource: &str, namespace: &str, wanted: &Ref| {
        let object = objects.get(&Key::of(resource, namespace, &wanted.name)).filter(|object| {
            let meta = object.meta();
            (wanted.uid.is_empty() || meta.uid() == wanted.uid)
                && meta.deletion_timestamp().is_none_or(is_within_leeway)
        });
        object.ok_or_else(|| {
            Refused::because(format!("{resource} {:?}, to which the token is bound, is gone", wanted.name))
        })
    };
    let is_name = |reference: &Ref| !reference.name.is_empty() && !reference.name.contains('/');
    let all = [Some(&bound.serviceaccount), bound.pod.as_ref(), bound.secret.as_ref(), bound.node.as_ref()];
    if !all.into_iter().flatten().all(is_name) || bound.namespace.contains('/') {
        return Err(Refused::because("token is bound to an invalid object name"));
    }
    alive("serviceaccounts", &bound.namespace, &bound.serviceaccount)?;
    if let Some(secret) = &bound.secret {
        let object = alive("secrets", &bound.namespace, secret)?;
        if claims.is_legacy() && !same_secret(secret_text(&object.tree(), "token").as_bytes(), token.as_bytes()) {
            return Err(Refused::because("the Secret holds another token"));
        }
    }
    if let Some(pod) = &bound.pod {
        alive("pods", &bound.namespace, pod)?;
    } else if let Some(node) = &bound.node {
        alive("nodes", "", node)?;
    }
    Ok(())
}

fn user_of(claims: &Claims, bound: &Bound) -> Arc<User> {
    let mut user = User::clone(&User::service_account(&bound.namespace, &bound.serviceaccount.name));
    user.uid = bound.serviceaccount.uid.clone();
    let mut note = |name: &str, value: &str| {
        if !value.is_empty() {
            user.extra.insert(format!("authentication.kubernetes.io/{name}"), vec![value.to_owned()]);
        }
    };
    if !claims.jti.is_empty() {
        note("credential-id", &format!("JTI={}", claims.jti));
    }
    if let Some(pod) = &bound.pod {
        note("pod-name", &pod.name);
        note("pod-uid", &pod.uid);
    }
    if let Some(node) = &bound.node {
        note("node-name", &node.name);
        note("node-uid", &node.uid);
    }
    Arc::new(user)
}
