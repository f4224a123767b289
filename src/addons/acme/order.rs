//! The conversation with the ACME server: the account, one order with its challenges, and the advice on renewal.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use http::StatusCode;
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName};
use tokio::sync::{Mutex, RwLock};

use crate::dns::DnsError;
use crate::https::{Https, HttpsError};
use crate::state::Advice;
use crate::{ACCOUNTS, AcmeSettings, COMPONENT, NAMESPACE, digest, secret};
use skiff_client::Client;
use skiff_ingress::{ACME_CHALLENGES, ACME_CHALLENGES_NAMESPACE};
use skiff_object::kind::{CONFIG_MAP, SECRET};
use skiff_object::tree::json;
use skiff_object::{Status, Timestamp, Tree, TreePath};
use skiff_security::Identity;

const ORDER_TIMEOUT: Duration = Duration::from_secs(600);
/// For the nodes to receive the answers. The leader does not test them: behind NAT it may not reach the public address.
const PUBLISH_DELAY: Duration = Duration::from_secs(5);
/// One round of polls. Rounds follow each other until [`ORDER_TIMEOUT`], which keeps the pauses short.
const POLL: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_secs(1)).backoff(1.3).timeout(Duration::from_secs(120));
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
const NONCE_RETRIES_MAX: u32 = 5;

/// Awaits a call of instant-acme, and repeats it while nonces are rejected. The library gives up after three.
macro_rules! with_nonce {
    ($call:expr) => {{
        let mut retries = 0;
        loop {
            let result = $call.await;
            if retries == NONCE_RETRIES_MAX || !matches!(&result, Err(error) if is_problem(error, "badNonce")) {
                break result;
            }
            retries += 1;
        }
    }};
}

/// As [`with_nonce`] for a call about `$order`, and also repeats it after failures that may pass. An order that is given
/// up loses its key, and may still count towards the server's limits.
macro_rules! persistently {
    ($session:expr, $order:expr, $call:expr) => {
        loop {
            let result = with_nonce!($call);
            match result.as_ref().err().and_then(|error| $session.pause_after(error)) {
                Some(pause) if $order.state().error.is_none() => tokio::time::sleep(pause).await,
                _ => break result,
            }
        }
    };
}

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error(transparent)]
    Acme(#[from] Error),
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error("cannot use the objects of kube-system")]
    Api(#[from] Status),
    #[error("the stored account is damaged; for a new one, delete the Secret kube-system/skiff-acme-account")]
    Account,
    #[error("a response of the ACME server is invalid")]
    Json(#[from] serde_json::Error),
    #[error("cannot create the certificate request")]
    Request(#[from] rcgen::Error),
    #[error("the ACME server does not offer the configured challenge for {0}")]
    NoChallenge(String),
    #[error("the validation of {name} failed: {detail}")]
    Validation { name: String, detail: String },
    #[error("the ACME server declared the order invalid")]
    Invalid,
    #[error("the order took more than 10 minutes")]
    Timeout,
}

pub struct Session<'a> {
    pub client: &'a Client,
    pub settings: &'a AcmeSettings,
    pub https: &'a Https,
    pub shared: &'a Shared,
}

/// What the orders that run at the same time have in common.
#[derive(Default)]
pub struct Shared {
    /// Each order holds it for reading.
    pub orders: RwLock<()>,
    /// Held while the account is read, so that only one order registers it.
    account: Mutex<()>,
    /// For HTTP-01, by token. Held while they are published.
    answers: Mutex<BTreeMap<String, String>>,
}

struct Challenge {
    /// Of its authorization.
    url: String,
    /// Without the label of a wildcard.
    host: String,
    token: String,
    key_authorization: String,
    dns_value: String,
}

impl Shared {
    /// Leaves the nodes only the answers of running orders.
    pub(crate) async fn withdraw_answers(&self, client: &Client) -> Result<(), Status> {
        let answers = self.answers.lock().await;
        let published = client.find(&CONFIG_MAP, ACME_CHALLENGES_NAMESPACE, ACME_CHALLENGES).await?;
        let published = published.map(|config_map| config_map.tree());
        let data = published.as_ref().and_then(|tree| tree.map("data"));
        if data.is_some_and(|data| data.keys().any(|token| !answers.contains_key(token.as_str()))) {
            publish(client, &answers).await?;
        }
        Ok(())
    }
}

impl Session<'_> {
    /// Obtains a certificate with a new key. [`Shared::withdraw_answers`] has to follow.
    pub async fn obtain(&self, names: &[String], replaces: Option<&str>) -> Result<Identity, OrderError> {
        let _running = self.shared.orders.read().await;
        let mut records = Vec::new();
        let result = tokio::time::timeout(ORDER_TIMEOUT, Box::pin(self.run(names, replaces, &mut records))).await;

        if let Some(dns) = &self.settings.dns {
            dns.withdraw(self.client, &records).await;
        }
        let mut answers = self.shared.answers.lock().await;
        answers.retain(|_, answer| !names.iter().any(|name| answer.split(' ').next() == Some(name.as_str())));
        result.unwrap_or(Err(OrderError::Timeout))
    }

    /// `None` if the server gives no advice.
    pub async fn advice_url(&self) -> Result<Option<String>, OrderError> {
        let (directory, _) = self.https.get(&self.settings.directory).await?;
        let directory: Tree = serde_json::from_slice(&directory)?;
        let url = directory.text("renewalInfo").trim_end_matches('/');
        Ok((!url.is_empty()).then(|| url.to_owned()))
    }

    /// `None` if the server has no advice for this certificate.
    pub async fn advice(&self, advice_url: &str, renewal_id: &str) -> Result<Option<Advice>, OrderError> {
        let url = format!("{advice_url}/{renewal_id}");
        let (answer, retry_after) = match self.https.get(&url).await {
            Err(HttpsError::Status(StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST)) => return Ok(None),
            result => result?,
        };
        let answer: Tree = serde_json::from_slice(&answer)?;
        let start = Timestamp::parse(answer.text("suggestedWindow.start"));
        let end = Timestamp::parse(answer.text("suggestedWindow.end"));
        Ok(start.zip(end).map(|(start, end)| Advice { start: start.as_secs(), end: end.as_secs(), retry_after }))
    }

    /// Adds the TXT records that it may have made to `records`.
    async fn run(
        &self,
        names: &[String],
        replaces: Option<&str>,
        records: &mut Vec<(String, String)>,
    ) -> Result<Identity, OrderError> {
        let mut order = self.open(names, replaces).await?;
        let kind = if self.settings.dns.is_some() { ChallengeType::Dns01 } else { ChallengeType::Http01 };
        let (challenges, unsolvable) = with_nonce!(pending(&mut order, &kind))?;
        if let Some(name) = unsolvable {
            return Err(OrderError::NoChallenge(name));
        }

        self.present(&challenges, records).await?;
        for challenge in &challenges {
            with_nonce!(accept(&mut order, &challenge.url, &kind))?;
        }
        let status = persistently!(self, order, order.poll_ready(&POLL));
        if !matches!(status, Ok(OrderStatus::Ready)) {
            // Only the challenge says what the server has seen.
            if let Ok(Some(failure)) = with_nonce!(failed_validation(&mut order)) {
                return Err(failure);
            }
            return Err(status.err().map_or(OrderError::Invalid, OrderError::Acme));
        }

        let (request, key) = signing_request(names)?;
        persistently!(self, order, finalize(&mut order, &request))?;
        let certificate = persistently!(self, order, order.poll_certificate(&POLL))?;
        Ok(Identity { certificate, key })
    }

    /// `None` if repeating the request does not help.
    fn pause_after(&self, error: &Error) -> Option<Duration> {
        let is_of_server = |status: u16| status >= 500;
        let may_pass = match error {
            Error::Timeout(None) => return Some(Duration::ZERO),
            Error::Timeout(Some(asked)) => return Some(asked.saturating_duration_since(Instant::now())),
            Error::Api(problem) => problem.status.is_some_and(is_of_server) || is_problem(error, "serverInternal"),
            Error::Other(cause) => match cause.downcast_ref() {
                Some(HttpsError::Connect { .. } | HttpsError::Exchange(_) | HttpsError::Timeout) => true,
                Some(HttpsError::Status(status)) => is_of_server(status.as_u16()),
                Some(HttpsError::Url | HttpsError::TooLarge) | None => false,
            },
            _ => false,
        };
        may_pass.then(|| FAILURE_PAUSE.max(self.https.unavailable_for()))
    }

    async fn open(&self, names: &[String], replaces: Option<&str>) -> Result<Order, OrderError> {
        let identifiers: Vec<Identifier> = names.iter().cloned().map(Identifier::Dns).collect();
        let plain = NewOrder::new(&identifiers);
        let account = self.account().await?;

        if let Some((authority, serial)) = replaces.and_then(|id| id.split_once('.')) {
            let id = CertificateIdentifier { authority_key_identifier: authority.into(), serial: serial.into() };
            let renewal = NewOrder::new(&identifiers).replaces(id);
            match with_nonce!(account.new_order(&renewal)) {
                Ok(order) => return Ok(order),
                Err(error) if self.is_told_to_wait() || is_problem(&error, "rateLimited") => return Err(error.into()),
                // The server may lack the extension, or count an order of an earlier leader as the replacement.
                Err(error) => tracing::debug!(%error, "ordering without naming the replaced certificate"),
            }
        }

        match with_nonce!(account.new_order(&plain)) {
            // A private CA has been set up again.
            Err(error) if is_problem(&error, "accountDoesNotExist") => (),
            result => return Ok(result?),
        }
        let account = self.register().await?;
        Ok(with_nonce!(account.new_order(&plain))?)
    }

    fn is_told_to_wait(&self) -> bool {
        let after = self.https.retry_after();
        after.limited > 0 || after.unavailable > 0
    }

    async fn account(&self) -> Result<Account, OrderError> {
        let _alone = self.shared.account.lock().await;
        let name = self.account_name();
        let accounts = self.client.find(&SECRET, NAMESPACE, ACCOUNTS).await?;
        let stored = |entry: &str| accounts.as_ref().and_then(|accounts| secret::entry(accounts, entry));
        let Some(credentials) = stored(&name) else { return self.register().await };
        let contact = stored(&format!("{name}.contact"));

        let parsed: AccountCredentials = serde_json::from_str(&credentials).map_err(|_| OrderError::Account)?;
        let account = Account::builder_with_http(Box::new(self.https.clone())).from_credentials(parsed).await?;
        if contact.as_ref() != Some(&self.settings.email) {
            let address = format!("mailto:{}", self.settings.email);
            let contacts = [address.as_str()];
            match with_nonce!(account.update_contacts(&contacts)) {
                Ok(()) => self.store_account(&credentials).await?,
                // An address that the server rejects must not stop renewals.
                Err(error) => tracing::warn!(%error, "cannot change the contact of the ACME account"),
            }
        }
        Ok(account)
    }

    async fn register(&self) -> Result<Account, OrderError> {
        let AcmeSettings { email, directory, binding, .. } = self.settings;
        let address = format!("mailto:{email}");
        let contact = [address.as_str()];
        let wanted = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let binding = binding.as_ref().map(|binding| ExternalAccountKey::new(binding.id.clone(), &binding.key));
        let builder = || Account::builder_with_http(Box::new(self.https.clone()));
        let (account, credentials) = with_nonce!(builder().create(&wanted, directory.clone(), binding.as_ref()))?;
        let credentials = serde_json::to_string(&credentials)?;
        self.store_account(&credentials).await?;
        Ok(account)
    }

    async fn store_account(&self, credentials: &str) -> Result<(), Status> {
        // With a manager for each directory, the accounts of the others stay.
        let name = self.account_name();
        let manager = format!("{COMPONENT}-{name}");
        let data = BTreeMap::from([
            (format!("{name}.contact"), BASE64_STANDARD.encode(&self.settings.email)),
            (name, BASE64_STANDARD.encode(credentials)),
        ]);
        let accounts = json!({"metadata": {"namespace": NAMESPACE, "name": ACCOUNTS}, "data": data});
        self.client.apply(&SECRET, accounts, &manager, true).await.map(drop)
    }

    fn account_name(&self) -> String {
        digest(self.settings.directory.as_bytes())
    }

    async fn present(&self, challenges: &[Challenge], records: &mut Vec<(String, String)>) -> Result<(), OrderError> {
        if let Some(dns) = &self.settings.dns {
            records.extend(challenges.iter().map(|challenge| (challenge.host.clone(), challenge.dns_value.clone())));
            dns.present(self.client, records).await?;
        } else if !challenges.is_empty() {
            let mut answers = self.shared.answers.lock().await;
            for challenge in challenges {
                answers.insert(challenge.token.clone(), format!("{} {}", challenge.host, challenge.key_authorization));
            }
            publish(self.client, &answers).await?;
            drop(answers);
            tokio::time::sleep(PUBLISH_DELAY).await;
        }
        Ok(())
    }
}

/// Makes every node answer exactly these HTTP-01 challenges.
async fn publish(client: &Client, answers: &BTreeMap<String, String>) -> Result<(), Status> {
    let config_map =
        json!({"metadata": {"namespace": ACME_CHALLENGES_NAMESPACE, "name": ACME_CHALLENGES}, "data": answers});
    client.apply(&CONFIG_MAP, config_map, COMPONENT, true).await.map(drop)
}

/// The challenges that are still to be met, and a name that has none of this kind.
async fn pending(order: &mut Order, kind: &ChallengeType) -> Result<(Vec<Challenge>, Option<String>), Error> {
    let mut challenges = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }

        let url = authorization.url().to_owned();
        let name = authorization.identifier().to_string();
        let Some(challenge) = authorization.challenge(kind.clone()) else { return Ok((challenges, Some(name))) };
        let answer = challenge.key_authorization();
        challenges.push(Challenge {
            url,
            host: name.trim_start_matches("*.").to_owned(),
            token: challenge.token.clone(),
            key_authorization: answer.as_str().to_owned(),
            dns_value: answer.dns_value(),
        });
    }
    Ok((challenges, None))
}

/// Asks the server to validate the authorization at `url`.
async fn accept(order: &mut Order, url: &str, kind: &ChallengeType) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.url() != url {
            continue;
        }
        let Some(mut challenge) = authorization.challenge(kind.clone()) else { continue };
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Can be repeated: the server may have taken a request whose answer was lost.
async fn finalize(order: &mut Order, request: &[u8]) -> Result<(), Error> {
    if order.refresh().await?.status == OrderStatus::Ready { order.finalize_csr(request).await } else { Ok(()) }
}

async fn failed_validation(order: &mut Order) -> Result<Option<OrderError>, Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let authorization = authorization?;
        if let Some(problem) = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            let detail = problem.detail.clone().unwrap_or_else(|| problem.to_string());
            return Ok(Some(OrderError::Validation { name: authorization.identifier().to_string(), detail }));
        }
    }
    Ok(None)
}

/// The request in DER, and its new key in PEM.
fn signing_request(names: &[String]) -> Result<(Vec<u8>, String), rcgen::Error> {
    let key = skiff_security::keys::generate()?;
    let mut params = CertificateParams::new(names.to_vec())?;
    // A common name may have only 64 bytes, and servers reject that of rcgen.
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?.der().to_vec(), key.serialize_pem()))
}

fn is_problem(error: &Error, name: &str) -> bool {
    let Error::Api(problem) = error else { return false };
    problem.r#type.as_deref().and_then(|it| it.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}
