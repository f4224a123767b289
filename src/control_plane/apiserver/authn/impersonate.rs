//! User impersonation.
//!
//! Upstream 1.36 has five modes and uses the first that is authorized: the caller's own node, any node, a service
//! account, a user with groups and extras, and legacy. The first four are constrained: the caller needs one permission
//! for the identity (`impersonate:MODE`) and one for the action (`impersonate-on:MODE:VERB`). If none is authorized,
//! the error is that of the first applicable mode.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderMap;

use super::super::audit;
use super::super::authz::{AuthorizationAttributes, Authz, ResourceRef, forbidden};
use super::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};
use skiff_object::{Status, User};

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";

const AUTHENTICATION: &str = "authentication.k8s.io";
const NODE_USER: &str = "system:node:";
const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

/// With this many checks or more, a single wildcard check is tried first.
const MANY: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    Legacy,
}

const MODES: [Mode; 5] =
    [Mode::AssociatedNode, Mode::ArbitraryNode, Mode::ServiceAccount, Mode::UserInfo, Mode::Legacy];

/// Returns the effective user: `ask.user`, or the one in `headers` if impersonation is authorized. `ask` is the request
/// with its authenticated user.
pub fn impersonate(
    authz: &Authz,
    user: &Arc<User>,
    ask: &AuthorizationAttributes<'_>,
    headers: &HeaderMap,
) -> Result<Arc<User>, Status> {
    let Some(wanted) = wanted(headers)? else { return Ok(user.clone()) };
    let mut refusal = None;
    for mode in MODES.into_iter().filter(|mode| mode.applies(&wanted, user)) {
        match (Attempt { authz, user, ask, mode }).run(&wanted) {
            Ok(other) => {
                audit::acts_as(&other, &mode.constraint());
                return Ok(Arc::new(other));
            }
            Err(status) => drop(refusal.get_or_insert(status)),
        }
    }
    Err(refusal.unwrap_or_else(|| Status::internal("no impersonation mode applies")))
}

/// The user in the impersonation headers, if any.
fn wanted(headers: &HeaderMap) -> Result<Option<User>, Status> {
    let all = |name: &str| -> Vec<String> {
        headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect()
    };
    let first = |name: &str| all(name).into_iter().next().unwrap_or_default();
    let mut user = User { name: first(USER), uid: first(UID), groups: all(GROUP), ..User::default() };
    for name in headers.keys() {
        if let Some(key) = name.as_str().strip_prefix(EXTRA) {
            user.extra.entry(unescape(key)).or_default().extend(all(name.as_str()));
        }
    }
    match (user.name.is_empty(), user.uid.is_empty() && user.groups.is_empty() && user.extra.is_empty()) {
        (true, true) => Ok(None),
        (true, false) => {
            Err(Status::bad_request(format!("requested {} without impersonating a user name", as_go(&user))))
        }
        (false, _) => Ok(Some(user)),
    }
}

/// One mode being tried.
struct Attempt<'a> {
    authz: &'a Authz,
    user: &'a User,
    ask: &'a AuthorizationAttributes<'a>,
    mode: Mode,
}

impl Attempt<'_> {
    fn run(&self, wanted: &User) -> Result<User, Status> {
        if self.is_constrained() {
            let verb = format!("impersonate-on:{}:{}", self.mode.name(), self.ask.verb);
            self.authz.check(&AuthorizationAttributes { verb: &verb, ..*self.ask })?;
        }
        let mut actual = wanted.clone();
        self.check_name(wanted, &mut actual)?;
        if !wanted.uid.is_empty() {
            self.check(AUTHENTICATION, "uids", "", "", &wanted.uid)?;
        }
        self.check_groups(&wanted.groups)?;
        self.check_extra(&wanted.extra)?;
        if actual.name == ANONYMOUS {
            add_group(&mut actual, UNAUTHENTICATED);
        } else if !actual.in_group(UNAUTHENTICATED) {
            add_group(&mut actual, AUTHENTICATED);
        }
        Ok(actual)
    }

    fn check_name(&self, wanted: &User, actual: &mut User) -> Result<(), Status> {
        if let Some((namespace, name)) = service_account(&wanted.name) {
            if wanted.groups.is_empty() {
                actual.groups = vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")];
            }
            return self.check(self.group(), "serviceaccounts", "", namespace, name);
        }
        match node(&wanted.name).filter(|_| self.is_constrained()) {
            Some(name) => {
                actual.groups = vec!["system:nodes".into()];
                // The caller's own node is authorized under the name `*`.
                let name = if self.mode == Mode::AssociatedNode { "*" } else { name };
                self.check(self.group(), "nodes", "", "", name)
            }
            None => self.check(self.group(), "users", "", "", &wanted.name),
        }
    }

    fn check_groups(&self, groups: &[String]) -> Result<(), Status> {
        let at = ResourceRef { group: self.group(), resource: "groups", ..ResourceRef::default() };
        if self.is_constrained() {
            let refuse = |name, why: &str| Err(self.refuse(ResourceRef { name, ..at }, why));
            if groups.iter().any(String::is_empty) {
                return refuse("", "impersonating the empty string group is not allowed");
            }
            if groups.iter().any(|group| group == super::super::authz::MASTERS) {
                return refuse(super::super::authz::MASTERS, "impersonating the system:masters group is not allowed");
            }
            if groups.len() >= MANY && self.check(self.group(), "groups", "", "", "*").is_ok() {
                return Ok(());
            }
        }
        groups.iter().try_for_each(|group| self.check(self.group(), "groups", "", "", group))
    }

    fn check_extra(&self, extra: &BTreeMap<String, Vec<String>>) -> Result<(), Status> {
        if self.is_constrained() {
            if let Some(why) = extra.iter().find_map(|(key, values)| wrong_extra(key, values)) {
                let at = ResourceRef { group: AUTHENTICATION, resource: "userextras", ..ResourceRef::default() };
                return Err(self.refuse(at, &why));
            }
            let is_large = extra.len() >= MANY || extra.values().map(Vec::len).sum::<usize>() >= MANY;
            if is_large && self.check(AUTHENTICATION, "userextras", "*", "", "*").is_ok() {
                return Ok(());
            }
        }
        let mut pairs = extra.iter().flat_map(|(key, values)| values.iter().map(move |value| (key, value)));
        pairs.try_for_each(|(key, value)| self.check(AUTHENTICATION, "userextras", key, "", value))
    }

    fn check(&self, group: &str, resource: &str, subresource: &str, namespace: &str, name: &str) -> Result<(), Status> {
        let at = ResourceRef { group, resource, subresource, namespace, name, ..ResourceRef::default() };
        self.authz.check(&AuthorizationAttributes::resource(self.user, &self.verb(), at))
    }

    fn refuse(&self, at: ResourceRef<'_>, why: &str) -> Status {
        forbidden(&AuthorizationAttributes::resource(self.user, &self.verb(), at), why)
    }

    fn is_constrained(&self) -> bool {
        self.mode != Mode::Legacy
    }

    fn verb(&self) -> String {
        if self.is_constrained() { self.mode.constraint() } else { "impersonate".into() }
    }

    /// The API group of users and groups.
    fn group(&self) -> &'static str {
        if self.is_constrained() { AUTHENTICATION } else { "" }
    }
}

impl Mode {
    /// The verb that the mode requires. Empty for legacy impersonation.
    fn constraint(self) -> String {
        if self == Self::Legacy { String::new() } else { format!("impersonate:{}", self.name()) }
    }

    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
            Self::Legacy => "",
        }
    }

    fn applies(self, wanted: &User, caller: &User) -> bool {
        let name_only = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        match self {
            Self::AssociatedNode => {
                let runs_on = caller.extra.get(NODE_NAME_EXTRA).map_or(&[][..], Vec::as_slice);
                name_only
                    && service_account(&caller.name).is_some()
                    && node(&wanted.name).is_some_and(|name| *runs_on == [name])
            }
            Self::ArbitraryNode => name_only && node(&wanted.name).is_some(),
            Self::ServiceAccount => name_only && service_account(&wanted.name).is_some(),
            Self::UserInfo => node(&wanted.name).is_none() && service_account(&wanted.name).is_none(),
            Self::Legacy => true,
        }
    }
}

fn service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_good = skiff_object::names::is_dns1123_label(namespace).is_empty()
        && skiff_object::names::is_dns1123_subdomain(name).is_empty();
    is_good.then_some((namespace, name))
}

fn node(user: &str) -> Option<&str> {
    let name = user.strip_prefix(NODE_USER)?;
    skiff_object::names::is_dns1123_subdomain(name).is_empty().then_some(name)
}

fn add_group(user: &mut User, group: &str) {
    if !user.in_group(group) {
        user.groups.push(group.into());
    }
}

fn wrong_extra(key: &str, values: &[String]) -> Option<String> {
    let is_path = key
        .split_once('/')
        .is_some_and(|(domain, path)| skiff_object::names::is_dns1123_subdomain(domain).is_empty() && !path.is_empty());
    if key.is_empty() {
        Some("impersonating the empty string key in extra is not allowed".into())
    } else if !is_path {
        let why = format!("key: Invalid value: {key:?}: must be a domain-prefixed path (such as \"acme.io/foo\")");
        Some(format!("impersonating an invalid key in extra is not allowed: extra.{why}"))
    } else if values.is_empty() {
        Some("impersonating empty values in extra is not allowed".into())
    } else if values.iter().any(String::is_empty) {
        Some("impersonating the empty string value in extra is not allowed".into())
    } else {
        None
    }
}

/// Decodes percent escapes. Invalid ones are left unchanged.
pub(super) fn unescape(key: &str) -> String {
    skiff_base::escape::decode_strict(key).unwrap_or(key.into()).into_owned()
}

/// Formats a user like Go's `%#v`, as in upstream's responses.
fn as_go(user: &User) -> String {
    let list = |values: &[String]| {
        let quoted: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
        if quoted.is_empty() { "[]string(nil)".to_owned() } else { format!("[]string{{{}}}", quoted.join(", ")) }
    };
    let extra: Vec<String> = user.extra.iter().map(|(key, values)| format!("{key:?}:{}", list(values))).collect();
    let extra = if extra.is_empty() {
        "map[string][]string(nil)".to_owned()
    } else {
        format!("map[string][]string{{{}}}", extra.join(", "))
    };
    format!(
        "&user.DefaultInfo{{Name:{:?}, UID:{:?}, Groups:{}, Extra:{extra}}}",
        user.name,
        user.uid,
        list(&user.groups),
    )
}
