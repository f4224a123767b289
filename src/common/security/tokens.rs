//! Service account tokens: JWTs that are signed with the cluster's key.
//!
//! Signature, issuer and validity are verified here. The API server checks that the objects a token is bound to exist.

use serde::{Deserialize, Serialize};

pub use super::token_key::TokenKey;

/// Tolerated clock skew.
const LEEWAY_SECS: i64 = 60;
/// Issuer of tokens in Secrets. They have no audience and do not expire.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";

/// The claims of a token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claims {
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "one_or_many")]
    pub aud: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exp: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iat: Option<i64>,
    pub iss: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub jti: String,
    #[serde(rename = "kubernetes.io", skip_serializing_if = "Option::is_none")]
    pub bound: Option<Bound>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<i64>,
    pub sub: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace", skip_serializing_if = "String::is_empty")]
    pub legacy_namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name", skip_serializing_if = "String::is_empty")]
    pub legacy_secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name", skip_serializing_if = "String::is_empty")]
    pub legacy_account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid", skip_serializing_if = "String::is_empty")]
    pub legacy_uid: String,
}

/// The objects that a token is bound to. It is valid only while all of them exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bound {
    pub namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Ref>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<Ref>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Ref>,
    pub serviceaccount: Ref,
    /// After this time, the use of an extended token is reported: the pod should have replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ref {
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// Why a token is rejected. Only the log contains the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("not issued by this cluster")]
    Foreign,
    #[error("invalid signature or format: {0}")]
    Malformed(String),
    #[error("expired or not yet valid")]
    OutOfTime,
}

/// The default issuer.
pub fn issuer(cluster_domain: &str) -> String {
    format!("https://kubernetes.default.svc.{cluster_domain}")
}

impl Claims {
    /// Claims of a token that is stored in a Secret.
    pub fn legacy(namespace: &str, account: &str, uid: &str, secret: &str) -> Self {
        Self {
            iss: LEGACY_ISSUER.into(),
            sub: format!("system:serviceaccount:{namespace}:{account}"),
            legacy_namespace: namespace.into(),
            legacy_secret: secret.into(),
            legacy_account: account.into(),
            legacy_uid: uid.into(),
            ..Self::default()
        }
    }

    /// The bound objects, in either format.
    pub fn bound(&self) -> Option<Bound> {
        if self.iss != LEGACY_ISSUER {
            return self.bound.clone();
        }
        Some(Bound {
            namespace: self.legacy_namespace.clone(),
            serviceaccount: Ref { name: self.legacy_account.clone(), uid: self.legacy_uid.clone() },
            secret: Some(Ref { name: self.legacy_secret.clone(), uid: String::new() }),
            ..Bound::default()
        })
    }

    pub fn is_legacy(&self) -> bool {
        self.iss == LEGACY_ISSUER
    }

    /// Checks the issuer, and the expiry at `now_secs`.
    ///
    /// A token is valid from when it is signed. One that begins in the future shows only that a clock was set back.
    pub fn check(&self, issuers: &[String], now_secs: i64) -> Result<(), TokenError> {
        if !issuers.contains(&self.iss) && self.iss != LEGACY_ISSUER {
            return Err(TokenError::Foreign);
        }
        let expired = match self.exp {
            Some(exp) => now_secs - LEEWAY_SECS >= exp,
            None => !self.is_legacy(),
        };
        if expired { Err(TokenError::OutOfTime) } else { Ok(()) }
    }
}

fn one_or_many<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audience::deserialize(from)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn key() -> TokenKey {
        TokenKey::from_pem(&crate::keys::generate().unwrap().serialize_pem()).unwrap()
    }

    fn claims() -> Claims {
        Claims {
            aud: vec!["https://kubernetes.default.svc".into()],
            exp: Some(NOW + 3600),
            iat: Some(NOW),
            nbf: Some(NOW),
            iss: issuer("cluster.local"),
            sub: "system:serviceaccount:ns:bot".into(),
            jti: "id".into(),
            bound: Some(Bound {
                namespace: "ns".into(),
                serviceaccount: Ref { name: "bot".into(), uid: "u".into() },
                ..Bound::default()
            }),
            ..Claims::default()
        }
    }

    #[test]
    fn tokens_are_valid_for_their_lifetime() {
        let key = key();
        let token = key.sign(&claims()).unwrap();
        let verify = |now| key.verify(&token, &[issuer("cluster.local")], now);
        assert_eq!(verify(NOW), Ok(claims()));
        assert_eq!(verify(NOW + 3600 + LEEWAY_SECS), Err(TokenError::OutOfTime));
        assert_eq!(verify(NOW - 9 * 3600), Ok(claims()), "the clock was set back");
        assert_eq!(key.verify(&token, &["https://elsewhere".into()], NOW), Err(TokenError::Foreign));
    }

    #[test]
    fn foreign_and_malformed_tokens_are_refused() {
        let token = key().sign(&claims()).unwrap();
        let verify = |token: &str| key().verify(token, &[issuer("cluster.local")], NOW);
        assert!(matches!(verify(&token), Err(TokenError::Malformed(_))));
        assert_eq!(verify("garbage"), Err(TokenError::Foreign));
        assert!(verify(&format!("{}x", token)).is_err());
        assert!(verify("a.b.c").is_err());
    }

    #[test]
    fn legacy_tokens_do_not_expire() {
        let key = key();
        let token = key.sign(&Claims::legacy("ns", "bot", "u", "bot-token")).unwrap();
        let read = key.verify(&token, &[issuer("cluster.local")], NOW * 2).unwrap();
        assert_eq!(read.bound().unwrap().secret.unwrap().name, "bot-token");
    }

    #[test]
    fn other_tokens_require_an_expiry() {
        let key = key();
        let token = key.sign(&Claims { exp: None, ..claims() }).unwrap();
        assert_eq!(key.verify(&token, &[issuer("cluster.local")], NOW), Err(TokenError::OutOfTime));
    }
}
