//! The keys of service account tokens. The first private key in the file signs; all keys in it verify.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use super::keys::{self, KeyError};
use super::tokens::{Claims, TokenError};
use super::{SecurityError, ca, jwt, read_pem};
use skiff_base::fs;

/// Maximum length of a token.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Length of an uncompressed point, name of the curve, and algorithm.
const CURVES: [(usize, &str, Algorithm); 2] = [(65, "P-256", Algorithm::ES256), (97, "P-384", Algorithm::ES384)];

/// Signs and verifies tokens.
pub struct TokenKey {
    signing: EncodingKey,
    header: Header,
    verifying: Vec<VerifyingKey>,
    /// This key signs after the next start. Servers that have restarted sign with it already.
    next: RwLock<Option<VerifyingKey>>,
}

struct VerifyingKey {
    id: String,
    algorithm: Algorithm,
    key: DecodingKey,
    jwk: Value,
}

impl TokenKey {
    /// Reads the keys from their file, or generates one.
    pub fn open(path: &Path) -> Result<Self, SecurityError> {
        let pem = match read_pem(path)? {
            Some(pem) => pem,
            None => {
                let pem = ca::new_key()?;
                fs::write_atomic(path, pem.as_bytes(), 0o600)?;
                pem
            }
        };
        Self::from_pem(&pem).map_err(|why| SecurityError::damaged(path.display().to_string(), why))
    }

    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        let pair = keys::private_key(pem)?;
        let verifying: Option<Vec<_>> = keys::public_keys(pem)?.iter().map(|key| VerifyingKey::new(key)).collect();
        let verifying = verifying.ok_or(KeyError::Unsupported)?;
        let first = verifying.first().ok_or(KeyError::Missing)?;
        let signing = match first.algorithm {
            Algorithm::RS256 => EncodingKey::from_rsa_der(keys::unwrapped(&pair).ok_or(KeyError::Unsupported)?),
            _ => EncodingKey::from_ec_der(pair.serialized_der()),
        };
        let header = Header { typ: None, kid: Some(first.id.clone()), ..Header::new(first.algorithm) };
        Ok(Self { signing, header, verifying, next: RwLock::default() })
    }

    /// Accepts the tokens that the key file `pem` signs, in addition to those of the current keys.
    pub(crate) fn accept_next(&self, pem: &str) -> Result<(), KeyError> {
        let signer = Self::from_pem(pem)?.verifying.into_iter().next();
        let signer = signer.filter(|signer| self.verifying.iter().all(|known| known.id != signer.id));
        *self.next.write() = signer;
        Ok(())
    }

    pub fn sign(&self, claims: &impl Serialize) -> Result<String, TokenError> {
        jwt::encode(&self.header, claims, &self.signing).map_err(|error| TokenError::Malformed(error.to_string()))
    }

    /// Verifies a token that one of `issuers` issued and that is valid at `now_secs`. Returns its claims.
    pub fn verify(&self, token: &str, issuers: &[String], now_secs: i64) -> Result<Claims, TokenError> {
        let claims: Claims = self.read(token)?;
        claims.check(issuers, now_secs)?;
        Ok(claims)
    }

    /// Verifies only the signature of a token. Returns its claims.
    pub fn read<C: DeserializeOwned>(&self, token: &str) -> Result<C, TokenError> {
        let mut failure = TokenError::Foreign;
        if token.len() > TOKEN_BYTES_MAX || token.matches('.').count() != 2 {
            return Err(failure);
        }
        // Tokens of old Kubernetes versions have no key ID, so every key is tried.
        let next = self.next.read();
        for VerifyingKey { algorithm, key, .. } in self.verifying.iter().chain(next.as_ref()) {
            match jwt::decode(token, key, *algorithm) {
                Ok(claims) => return Ok(claims),
                Err(error) => failure = TokenError::Malformed(error.to_string()),
            }
        }
        Err(failure)
    }

    /// The response to `/openid/v1/jwks`.
    pub fn jwks(&self) -> Value {
        let next = self.next.read();
        json!({"keys": self.verifying.iter().chain(next.as_ref()).map(|key| &key.jwk).collect::<Vec<_>>()})
    }

    /// The response to `/.well-known/openid-configuration`.
    pub fn discovery(&self, issuer: &str, jwks_uri: &str) -> Value {
        let algorithms: std::collections::BTreeSet<&str> =
            self.verifying.iter().filter_map(|key| key.jwk["alg"].as_str()).collect();
        json!({
            "issuer": issuer,
            "jwks_uri": jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }
}

impl VerifyingKey {
    fn new(public_key_info: &[u8]) -> Option<Self> {
        let (_, info) = SubjectPublicKeyInfo::from_der(public_key_info).ok()?;
        let id = BASE64.encode(Sha256::digest(public_key_info));
        let bits = &info.subject_public_key.data;
        match info.parsed().ok()? {
            PublicKey::RSA(rsa) => {
                let unsigned = |number: &[u8]| BASE64.encode(number.strip_prefix(&[0]).unwrap_or(number));
                let jwk = json!({
                    "use": "sig", "kty": "RSA", "kid": id, "alg": "RS256",
                    "n": unsigned(rsa.modulus), "e": unsigned(rsa.exponent),
                });
                Some(Self { id, algorithm: Algorithm::RS256, key: DecodingKey::from_rsa_der(bits), jwk })
            }
            PublicKey::EC(_) => {
                let (len, curve, algorithm) = CURVES.into_iter().find(|(len, ..)| *len == bits.len())?;
                let (x, y) = bits[1..].split_at(len / 2);
                let jwk = json!({
                    "use": "sig", "kty": "EC", "kid": id, "crv": curve, "alg": algorithm,
                    "x": BASE64.encode(x), "y": BASE64.encode(y),
                });
                Some(Self { id, algorithm, key: DecodingKey::from_ec_der(bits), jwk })
            }
            _ => None,
        }
    }
}
