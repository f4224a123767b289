//! Signs certificates and service account tokens for the controllers.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD};

use skiff_controllers::runtime::Signer;
use skiff_object::view::CertificateRequestSpec;
use skiff_object::{Key, Timestamp};
use skiff_security::csr;
use skiff_security::pki::Pki;
use skiff_security::tokens::Claims;

pub struct TokenSigner(pub Arc<Pki>);

impl Signer for TokenSigner {
    fn account_token(&self, secret: &Key, account: &str, uid: &str) -> Result<String, String> {
        let claims = Claims::legacy(secret.namespace(), account, uid, secret.name());
        self.0.token_key.sign(&claims).map_err(|error| error.to_string())
    }

    fn is_retired_token(&self, token: &str, uid: &str) -> bool {
        // A user may have put the token of another cluster into the Secret.
        let payload = token.split('.').nth(1).and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
        let claims = payload.and_then(|json| serde_json::from_slice::<Claims>(&json).ok());
        claims.is_some_and(|claims| claims.legacy_uid == uid) && self.0.token_key.read::<Claims>(token).is_err()
    }

    fn node_of(&self, request: &CertificateRequestSpec) -> Option<String> {
        csr::node_of(&ask(request, &pem(request)))
    }

    fn sign(&self, request: &CertificateRequestSpec, now: Timestamp) -> Option<Result<String, String>> {
        csr::sign(&self.0, &ask(request, &pem(request)), now.as_secs())
    }
}

fn pem(request: &CertificateRequestSpec) -> String {
    BASE64.decode(&request.request).ok().and_then(|pem| String::from_utf8(pem).ok()).unwrap_or_default()
}

fn ask<'a>(request: &'a CertificateRequestSpec, pem: &'a str) -> csr::SigningRequest<'a> {
    csr::SigningRequest {
        signer: &request.signer_name,
        request: pem,
        usages: request.usages.iter().map(String::as_str).collect(),
        lifetime_secs: request.expiration_seconds,
    }
}
