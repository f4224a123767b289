//! The `extenders` of a configuration.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::INT32_MAX;
use super::args::extended_group;
use super::field::{Field, Result};
use skiff_base::error::ErrorChain;
use skiff_base::text;
use skiff_object::names::is_qualified_name;
use skiff_object::time::go_duration;
use skiff_security::{Identity, tls};

const TIMEOUT: Duration = Duration::from_secs(5);

/// An empty verb is not called.
#[derive(Clone, Debug)]
pub struct ExtenderConfig {
    pub url: Uri,
    /// For `https`: with the name that the certificate must have.
    pub tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    pub filter_verb: String,
    pub prioritize_verb: String,
    pub preempt_verb: String,
    pub bind_verb: String,
    pub weight: i64,
    pub timeout: Duration,
    /// It gets names in place of nodes, and UIDs in place of victims.
    pub is_node_cache_capable: bool,
    pub is_ignorable: bool,
    /// It is called only for pods that request one of these, or for all if there are none.
    pub managed_resources: Vec<String>,
    pub ignored_by_scheduler: Vec<String>,
}

pub fn read(list: &Field, folder: &Path) -> Result<Vec<ExtenderConfig>> {
    let mut all: Vec<ExtenderConfig> = Vec::new();
    for item in list.items()? {
        let new = extender(&item, folder)?;
        if !new.bind_verb.is_empty() && all.iter().any(|other| !other.bind_verb.is_empty()) {
            return Err(item.get("bindVerb").problem("only one extender may bind"));
        }
        let mut managed = all.iter().flat_map(|other| &other.managed_resources);
        if let Some(name) = managed.find(|name| new.managed_resources.contains(name)) {
            return Err(item.get("managedResources").problem(format!("another extender manages {name}")));
        }
        all.push(new);
    }
    Ok(all)
}

fn extender(item: &Field, folder: &Path) -> Result<ExtenderConfig> {
    item.only(&[
        "urlPrefix",
        "filterVerb",
        "prioritizeVerb",
        "preemptVerb",
        "bindVerb",
        "weight",
        "enableHTTPS",
        "tlsConfig",
        "httpTimeout",
        "nodeCacheCapable",
        "managedResources",
        "ignorable",
    ])?;
    let prefix = item.get("urlPrefix");
    let is_usable = |url: &Uri| {
        let has_host = url.authority().is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'));
        matches!(url.scheme_str(), Some("http" | "https")) && has_host && url.query().is_none()
    };
    let url = prefix.required_text()?.parse().ok().filter(is_usable);
    let url = url.ok_or_else(|| prefix.problem("expected an http or https URL without a user or a query"))?;
    let verb = |key| {
        let field = item.get(key);
        field.check(format!("/{}", field.text()?).parse::<Uri>().err())?;
        field.text().map(str::to_owned)
    };

    let prioritize_verb = verb("prioritizeVerb")?;
    let mut config = ExtenderConfig {
        tls: client_tls(item, &url, folder)?,
        url,
        filter_verb: verb("filterVerb")?,
        preempt_verb: verb("preemptVerb")?,
        bind_verb: verb("bindVerb")?,
        weight: item.get("weight").number(i64::from(!prioritize_verb.is_empty())..=INT32_MAX, 0)?,
        prioritize_verb,
        timeout: timeout(&item.get("httpTimeout"))?,
        is_node_cache_capable: item.get("nodeCacheCapable").flag()?,
        is_ignorable: item.get("ignorable").flag()?,
        managed_resources: Vec::new(),
        ignored_by_scheduler: Vec::new(),
    };
    for resource in item.get("managedResources").items()? {
        resource.only(&["name", "ignoredByScheduler"])?;
        let name = resource.get("name").required_text()?;
        resource.check(
            extended_group(name).is_none().then_some("expected an extended resource, such as example.com/gpu"),
        )?;
        if !is_qualified_name(name).is_empty() || config.managed_resources.iter().any(|other| other == name) {
            resource.warn("has no effect: the name is invalid or repeated");
        }
        config.managed_resources.push(name.into());
        if resource.get("ignoredByScheduler").flag()? {
            config.ignored_by_scheduler.push(name.into());
        }
    }
    Ok(config)
}

fn timeout(field: &Field) -> Result<Duration> {
    if !field.is_set() {
        return Ok(TIMEOUT);
    }
    match u64::try_from(go_duration(field.text()?).map_err(|why| field.problem(why))?) {
        Ok(0) => Ok(TIMEOUT),
        Ok(nanos) => Ok(Duration::from_nanos(nanos)),
        Err(_) => Err(field.problem("must not be negative")),
    }
}

fn client_tls(item: &Field, url: &Uri, folder: &Path) -> Result<Option<(Arc<ClientConfig>, ServerName<'static>)>> {
    let field = item.get("tlsConfig");
    field.only(&["insecure", "serverName", "certFile", "keyFile", "caFile", "certData", "keyData", "caData"])?;
    let enables_https = item.get("enableHTTPS").flag()?;
    if url.scheme_str() != Some("https") {
        if enables_https || field.is_set() {
            item.get("urlPrefix").warn("enableHTTPS and tlsConfig have no effect: the URL does not begin with https");
        }
        return Ok(None);
    }

    let pem = |data, file| read_pem(&field.get(data), &field.get(file), folder);
    let identity = match (pem("certData", "certFile")?, pem("keyData", "keyFile")?) {
        (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
        (None, None) => None,
        _ => return Err(field.problem("needs both a certificate and its key, or neither")),
    };
    let config = match (pem("caData", "caFile")?, field.get("insecure").flag()?) {
        (Some(_), true) => return Err(field.get("insecure").problem("contradicts the CA certificate")),
        (Some(authority), false) => tls::client_config(&authority, identity.as_ref()),
        (None, true) => tls::unverified_client_config(identity.as_ref()),
        (None, false) if enables_https => {
            item.get("enableHTTPS").warn("without a CA in tlsConfig, the certificate is not verified, as in upstream");
            tls::unverified_client_config(identity.as_ref())
        }
        (None, false) => tls::system_roots().and_then(|roots| tls::client_config(&roots, identity.as_ref())),
    };
    let config = config.map_err(|error| field.problem(ErrorChain(&error)))?;

    let name = match field.get("serverName").text()? {
        "" => url.host().unwrap_or("").trim_matches(['[', ']']),
        name => name,
    };
    let name = ServerName::try_from(name.to_owned()).map_err(|why| field.get("serverName").problem(why))?;
    Ok(Some((Arc::new(config), name)))
}

/// Data in the configuration takes precedence over a file.
fn read_pem(data: &Field, file: &Field, folder: &Path) -> Result<Option<String>> {
    let encoded: String = data.text()?.split_whitespace().collect();
    if !encoded.is_empty() {
        let bytes = BASE64_STANDARD.decode(encoded).map_err(|_| data.problem("expected base64"))?;
        return text::decode_file(&bytes).map(Some).map_err(|why| data.problem(why));
    }
    if file.text()?.is_empty() {
        return Ok(None);
    }
    let path = folder.join(file.text()?);
    text::read(&path).map(Some).map_err(|why| file.problem(format!("cannot read {}: {why}", path.display())))
}
