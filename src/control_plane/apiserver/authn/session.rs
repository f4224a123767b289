//! Dashboard sessions: tokens that stand for a client certificate for some hours.
//!
//! Browsers cannot use the client certificate of a kubeconfig, so `skiff ui` exchanges it for a token. The token holds
//! the certificate, which is verified at every use: a session ends when its certificate expires or its authority is
//! replaced. Only a certificate opens a session, so a session cannot renew itself.
//!
//! The token is signed with the service account key. Prefix, audience and claims differ, so the two kinds cannot be
//! confused.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::Refused;
use skiff_security::tokens::{TokenError, TokenKey};

pub const LIFETIME_SECS: i64 = 12 * 3600;

const PREFIX: &str = "skiff-session-";
const AUDIENCE: &str = "skiff.io/dashboard";

/// Service account tokens do not parse as this: they have a list of audiences and no certificates.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Claims {
    aud: String,
    exp: i64,
    /// The client's certificate chain in base64.
    chain: Vec<String>,
}

/// Whether `token` has the session prefix.
pub fn is_session(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// A token for a client that has proven possession of the key of `chain`.
pub fn issue(key: &TokenKey, chain: &[CertificateDer<'_>], now_secs: i64) -> Result<String, TokenError> {
    let chain = chain.iter().map(|certificate| BASE64.encode(certificate)).collect();
    let claims = Claims { aud: AUDIENCE.into(), exp: now_secs + LIFETIME_SECS, chain };
    Ok(format!("{PREFIX}{}", key.sign(&claims)?))
}

/// The certificate chain that opened the session. The caller verifies it.
pub fn chain(key: &TokenKey, token: &str, now_secs: i64) -> Result<Vec<CertificateDer<'static>>, Refused> {
    let claims: Claims = key.read(token.strip_prefix(PREFIX).unwrap_or_default()).map_err(Refused::because)?;
    if claims.aud != AUDIENCE {
        return Err(Refused::because("not a session token"));
    }
    if claims.exp <= now_secs {
        return Err(Refused::because("the session has expired"));
    }

    claims.chain.iter().map(|text| BASE64.decode(text).map(Into::into).map_err(Refused::because)).collect()
}
