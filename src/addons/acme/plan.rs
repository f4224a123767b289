//! Decides which certificates are wanted, which Secrets are skiff's, and what is due. Pure.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::hosts::{Holders, Issuer, Refusal, issuer_of};
use crate::secret::{Certificate, Stored, entry};
use crate::state::{Budget, Exhausted, HOUR, Problem, Record, State};
use crate::{LOCAL_CA, NAMESPACE, Settings, digest};
use skiff_client::Snapshot;
use skiff_ingress::{HostClaim, SecretUse, Source};
use skiff_object::kind::SECRET;
use skiff_object::names::is_dns1123_subdomain;
use skiff_object::{Key, Kind, Revision, Timestamp, TreePath};

pub static CERT_MANAGER_CERTIFICATE: Kind = Kind::fixed("cert-manager.io", "v1", "Certificate", "certificates", true);

const NAMES_MAX: usize = 25;
/// The state has to fit a ConfigMap.
const CERTIFICATES_MAX: usize = 500;
const CERTIFICATES_PER_NAMESPACE_MAX: usize = 100;
const STORED_PROBLEMS_MAX: usize = 20;
/// ACME orders at a time. The last is only for a renewal.
const RUNNING_MAX: usize = 4;
/// A user changes its value to end a back-off.
const RETRY_ANNOTATION: &str = "skiff.io/retry";
const FAILED: &str = "CertificateFailed";
const REFUSED: &str = "CertificateRefused";

#[derive(Default)]
pub struct Plan {
    /// All copies and all that are due of the local CA, then at most one of the ACME server.
    pub orders: Vec<Order>,
    /// The certificates to ask the ACME server about, with the names of their records.
    pub questions: Vec<(String, Certificate)>,
    pub problems: Vec<(Source, Problem)>,
    /// The Secrets that the plan depends on.
    pub secrets: HashSet<Key>,
    /// When to plan again if nothing changes, in seconds since 1970.
    pub wake_at: i64,
}

#[derive(Clone)]
pub struct Order {
    pub source: Source,
    pub key: Key,
    /// Of the Secret when the order was planned.
    pub revision: Option<Revision>,
    pub names: Vec<String>,
    pub issuer: Issuer,
    pub issuer_id: String,
    /// It only replaces a certificate that skiff has on record.
    pub is_renewal: bool,
    /// The renewal ID of that certificate.
    pub replaces: Option<String>,
    /// Another Secret of the namespace that has the wanted certificate, which is then copied instead of ordered.
    pub twin: Option<Key>,
}

/// The claims that ask for one Secret. Several objects may share it, and it gets the names of all.
struct Request<'a> {
    source: &'a Source,
    claims: Vec<&'a HostClaim>,
    stored: Stored,
}

struct Planner<'a> {
    snap: &'a Snapshot,
    settings: &'a Settings,
    state: &'a mut State,
    running: &'a [Order],
    /// The fingerprint of the local CA, once that exists.
    local_ca: Option<String>,
    now: i64,
    plan: Plan,
    /// The ACME orders that could start.
    ready: Vec<Order>,
}

impl Order {
    pub fn secret(&self) -> String {
        record_name(&self.key)
    }
}

/// Also brings `state` up to date. `claims` has the oldest first, and `running` the ACME orders that have not ended.
pub fn plan(snap: &Snapshot, claims: &[HostClaim], settings: &Settings, running: &[Order], state: &mut State) -> Plan {
    let now = snap.now().as_secs();
    let requests = requests(snap, claims);
    if let Some(acme) = &settings.acme {
        state.use_directory(&acme.directory);
    }
    state.expire(now);

    let ca_key = SECRET.key(NAMESPACE, LOCAL_CA);
    // With a damaged CA, orders are made so that their failure is reported.
    let local_ca = snap.object(&ca_key).map(|secret| {
        let certificate = entry(secret, "tls.crt").and_then(|pem| Certificate::parse(&pem));
        certificate.map(|it| it.fingerprint).unwrap_or_default()
    });

    // A record outlasts its Ingress. Creating that again must neither get around a Retry-After nor lose the certificate.
    let mut secrets: HashSet<Key> = requests.keys().cloned().chain([ca_key]).collect();
    state.certificates.retain(|name, record| {
        let Some((namespace, name)) = name.split_once('/') else { return false };
        let key = SECRET.key(namespace, name);
        let has_certificate = !record.fingerprint.is_empty() && snap.object(&key).is_some();
        let is_kept = requests.contains_key(&key) || has_certificate || record.retry_at > now;
        secrets.insert(key);
        is_kept
    });

    let holders = Holders::new(claims, certified(&requests, state));
    let plan = Plan { secrets, wake_at: now + HOUR, ..Plan::default() };
    let mut planner = Planner { snap, settings, state, running, local_ca, now, plan, ready: Vec::new() };
    for (key, request) in &requests {
        let first_problem = planner.plan.problems.len();
        if let Some(order) = planner.order_for(key, request, &holders) {
            planner.schedule(order, request, &requests);
        }
        planner.add_expiry(key, &request.stored, first_problem);
    }
    planner.finish()
}

fn record_name(key: &Key) -> String {
    format!("{}/{}", key.namespace(), key.name())
}

fn requests<'a>(snap: &Snapshot, claims: &'a [HostClaim]) -> BTreeMap<Key, Request<'a>> {
    let mut requests = BTreeMap::<Key, Request>::new();
    let mut of_cert_manager = Vec::new();
    for claim in claims {
        let source = &claim.source;
        match &claim.secret {
            SecretUse::Requested(name) if is_dns1123_subdomain(name).is_empty() => {
                let request = requests.entry(SECRET.key(source.namespace(), name)).or_insert_with_key(|key| Request {
                    source,
                    claims: Vec::new(),
                    stored: Stored::of(snap.object(key)),
                });
                request.claims.push(claim);
            }
            SecretUse::CertManager(name) if is_dns1123_subdomain(name).is_empty() => {
                of_cert_manager.push(SECRET.key(source.namespace(), name));
            }
            _ => (),
        }
    }

    // cert-manager may not have created the Secret of its Certificate yet.
    let prefix = CERT_MANAGER_CERTIFICATE.resource().prefix();
    for certificate in snap.range(&prefix) {
        let tree = certificate.tree();
        let name = tree.text("spec.secretName");
        if is_dns1123_subdomain(name).is_empty() {
            of_cert_manager.push(SECRET.key(certificate.key().namespace(), name));
        }
    }

    for key in &of_cert_manager {
        requests.remove(key);
    }
    requests
}

fn certified<'a>(requests: &'a BTreeMap<Key, Request<'_>>, state: &State) -> HashSet<(&'a str, &'a str)> {
    let mut certified = HashSet::new();
    for (key, request) in requests {
        if let Some(certificate) = on_record(key, &request.stored, state) {
            certified.extend(certificate.names.iter().map(|name| (key.namespace(), name.as_str())));
        }
    }
    certified
}

/// The certificate in the Secret, if skiff has issued it. A tenant can forge the annotations, but not the record.
fn on_record<'a>(key: &Key, stored: &'a Stored, state: &State) -> Option<&'a Certificate> {
    let Stored::Own { certificate, .. } = stored else { return None };
    let record = state.certificates.get(&record_name(key))?;
    (record.fingerprint == certificate.fingerprint).then_some(certificate)
}

impl Request<'_> {
    /// Changes when a user may have removed the cause of a failure, and not with a status.
    fn version(&self) -> String {
        let mut text = String::new();
        for claims in self.claims.chunk_by(|a, b| a.source.object.key() == b.source.object.key()) {
            let meta = claims[0].source.object.meta();
            let retry = meta.annotation(RETRY_ANNOTATION).unwrap_or_default();
            text += &format!("{} {} {retry:.64}\n", meta.uid(), meta.generation);
        }
        digest(text.as_bytes())
    }
}

impl Planner<'_> {
    /// What the Secret should hold. A name that is refused does not keep the others from their certificate.
    fn order_for<'c>(&mut self, key: &Key, request: &Request<'c>, holders: &Holders<'c>) -> Option<Order> {
        // A Secret that cert-manager still manages has no request. One that it has left behind would expire in silence.
        if matches!(request.stored, Stored::Foreign) {
            let why = "skiff did not make its certificate and will not renew it; delete it to get one";
            self.report(request.source, key, REFUSED, why);
            return None;
        }

        let mut issuer: Option<Issuer> = None;
        let mut names = BTreeSet::<String>::new();
        let mut first_refusal: Option<(&Source, Refusal)> = None;
        for &claim in &request.claims {
            let host = &claim.host;
            let refusal = match issuer_of(host, self.settings).and_then(|own| holders.check(claim).map(|()| own)) {
                Err(refusal) => refusal,
                Ok(own) if issuer.is_some_and(|other| other != own) => Refusal::OtherIssuer(host.clone()),
                Ok(_) if names.len() >= NAMES_MAX && !names.contains(host) => Refusal::TooManyNames(host.clone()),
                Ok(own) => {
                    issuer = Some(own);
                    names.insert(host.clone());
                    continue;
                }
            };
            if first_refusal.is_none() {
                first_refusal = Some((&claim.source, refusal));
            }
        }
        if let Some((source, refusal)) = first_refusal {
            self.report(source, key, REFUSED, &refusal.to_string());
        }

        let issuer = issuer?;
        let issuer_id = match issuer {
            Issuer::Acme => self.settings.acme.as_ref()?.directory.clone(),
            Issuer::LocalCa => self.local_ca.clone()?,
        };
        if !self.has_room_for(key) {
            let why = format!(
                "skiff keeps at most {CERTIFICATES_PER_NAMESPACE_MAX} certificates in a namespace, and {CERTIFICATES_MAX} in all; delete unused Secrets"
            );
            self.report(request.source, key, REFUSED, &why);
            return None;
        }

        // Let's Encrypt rejects an order with a name that its wildcard covers.
        let is_covered = |name: &String| match name.split_once('.') {
            Some((label, parent)) => label != "*" && names.contains(&format!("*.{parent}")),
            None => false,
        };
        Some(Order {
            source: request.source.clone(),
            key: key.clone(),
            revision: self.snap.object(key).map(|secret| secret.revision()),
            names: names.iter().filter(|name| !is_covered(name)).cloned().collect(),
            issuer,
            issuer_id,
            is_renewal: false,
            replaces: None,
            twin: None,
        })
    }

    fn has_room_for(&self, key: &Key) -> bool {
        let records = &self.state.certificates;
        let prefix = format!("{}/", key.namespace());
        records.contains_key(&record_name(key))
            || (records.len() < CERTIFICATES_MAX
                && records.keys().filter(|name| name.starts_with(&prefix)).count() < CERTIFICATES_PER_NAMESPACE_MAX)
    }

    fn schedule(&mut self, mut order: Order, request: &Request, requests: &BTreeMap<Key, Request>) {
        let record = self.record(&order, request);
        if let Stored::Own { certificate, issuer_id } = &request.stored
            && *issuer_id == order.issuer_id
            && certificate.has_names(&order.names)
            // It was signed while the clock was ahead.
            && !(order.issuer == Issuer::LocalCa && certificate.begins_secs > self.now)
        {
            let is_on_record = record.fingerprint == certificate.fingerprint;
            let next_advice_at = record.next_advice_at.max(self.state.paused_until);
            // RFC 9773 forbids asking about a certificate that has expired.
            let may_ask = order.issuer == Issuer::Acme && is_on_record && self.now < certificate.ends_secs;
            if may_ask && self.has_come(next_advice_at) {
                self.plan.questions.push((order.secret(), certificate.clone()));
            }
            if !self.has_come(record.renewal_time(certificate)) {
                return;
            }
            order.is_renewal = is_on_record;
            order.replaces = certificate.renewal_id.clone().filter(|_| is_on_record);
        }

        if self.running.iter().any(|other| other.key == order.key) {
            if !record.error.is_empty() {
                self.report(&order.source, &order.key, FAILED, &format!("{}; trying again", record.error));
            }
            return;
        }

        order.twin = self.twin_of(&order, &record, requests);
        let needs_server = order.issuer == Issuer::Acme && order.twin.is_none();
        let mut start = record.retry_at;
        let mut exhausted: Option<Exhausted> = None;
        if let Some(acme) = self.settings.acme.as_ref().filter(|_| needs_server) {
            exhausted = self.state.exhausted(&order, acme.weekly_limit.into());
            start = start.max(self.state.paused_until).max(exhausted.as_ref().map_or(0, |it| it.until));
        }

        let is_due = self.has_come(start);
        let next =
            if is_due { "trying again".to_owned() } else { format!("next attempt at {}", Timestamp::from_secs(start)) };
        if !record.error.is_empty() {
            self.report(&order.source, &order.key, FAILED, &format!("{}; {next}", record.error));
        } else if let Some(exhausted) = exhausted {
            self.report(&order.source, &order.key, REFUSED, &format!("{}; {next}", exhausted.why));
        }

        if is_due {
            let list = if needs_server { &mut self.ready } else { &mut self.plan.orders };
            list.push(order);
        }
    }

    /// Let's Encrypt issues only five certificates for the same names in a week. A namespace has one order at a time, so
    /// the others find the result of the first here.
    fn twin_of(&self, order: &Order, own: &Record, requests: &BTreeMap<Key, Request>) -> Option<Key> {
        let mut neighbours = requests.iter().filter(|(key, _)| key.namespace() == order.key.namespace());
        let twin = neighbours.find(|(key, request)| {
            let Some(certificate) = on_record(key, &request.stored, self.state) else { return false };
            // A user who deletes a Secret to replace its key gets neither that key back nor an older one.
            let is_fresh = |record: &Record| {
                let renewal_time = record.renewal_time(certificate).min(certificate.last_part(3));
                record.issued_at >= own.issued_at && self.now < renewal_time
            };
            matches!(&request.stored, Stored::Own { issuer_id, .. } if *issuer_id == order.issuer_id)
                && certificate.names == order.names
                && certificate.fingerprint != own.fingerprint
                && self.state.certificates.get(&record_name(key)).is_some_and(is_fresh)
        });
        twin.filter(|_| order.issuer == Issuer::Acme).map(|(key, _)| key.clone())
    }

    /// A corrected request need not wait. The budget of the namespace still counts its failures.
    fn record(&mut self, order: &Order, request: &Request) -> Record {
        let record = self.state.certificates.entry(order.secret()).or_default();
        let names = digest(format!("{} {}", order.issuer_id, order.names.join(" ")).as_bytes());
        if record.request != names {
            record.request = names;
            record.forget_failures();
        }

        let objects = request.version();
        if record.objects != objects {
            record.objects = objects;
            record.failures = 0;
            record.retry_at = record.limited_until;
        }
        record.clone()
    }

    /// Tells in the problems of a Secret, which begin at `first`, how much time is left.
    fn add_expiry(&mut self, key: &Key, stored: &Stored, first: usize) {
        let Stored::Own { certificate, .. } = stored else { return };
        if first == self.plan.problems.len() {
            return;
        }

        let is_urgent = on_record(key, stored, self.state).is_some() && self.has_come(certificate.last_part(10));
        let verb = if self.has_come(certificate.ends_secs) { "expired" } else { "expires" };
        let end = Timestamp::from_secs(certificate.ends_secs);
        for (_, problem) in &mut self.plan.problems[first..] {
            problem.message += &format!("; the current certificate {verb} at {end}");
            problem.is_urgent = is_urgent;
        }
    }

    /// If not, the plan wakes then.
    fn has_come(&mut self, time: i64) -> bool {
        if time > self.now {
            self.plan.wake_at = self.plan.wake_at.min(time);
        }
        time <= self.now
    }

    fn report(&mut self, source: &Source, key: &Key, reason: &str, why: &str) {
        let secret = record_name(key);
        let message = format!("Secret {secret}: {why}");
        let problem = Problem { reason: reason.to_owned(), secret, message, is_urgent: false };
        self.plan.problems.push((source.clone(), problem));
    }

    fn finish(self) -> Plan {
        let Self { state, running, mut plan, mut ready, .. } = self;

        // A slow order delays only its namespace, and new certificates cannot take every place.
        ready.retain(|order| {
            let places = if order.is_renewal { RUNNING_MAX } else { RUNNING_MAX - 1 };
            running.len() < places && !running.iter().any(|other| other.key.namespace() == order.key.namespace())
        });

        // Renewals come first, then namespaces take turns.
        let rank = |order: &Order| {
            let last_order = state.namespaces.get(order.key.namespace()).map(Budget::last_order);
            let retry_at = state.certificates.get(&order.secret()).map(|record| record.retry_at);
            (!order.is_renewal, last_order, retry_at)
        };
        plan.orders.extend(ready.into_iter().min_by_key(rank));

        plan.problems.sort_by_key(|(_, problem)| (!problem.is_urgent, problem.reason != FAILED));
        state.problems = plan.problems.iter().take(STORED_PROBLEMS_MAX).map(|(_, problem)| problem.clone()).collect();
        plan
    }
}
