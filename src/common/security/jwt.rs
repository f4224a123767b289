//! Signs and verifies JSON Web Tokens with ring, which the binary has for TLS.
//!
//! jsonwebtoken's own providers would each add a second library for cryptography. No symmetric algorithm is offered, so a
//! public key can never pass for a secret.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{self, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey, Header, Validation};
use ring::rand::SystemRandom;
use ring::signature as ring_signature;
use ring::signature::{EcdsaKeyPair, RsaKeyPair, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::Serialize;
use serde::de::DeserializeOwned;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Box::new(Keyed { algorithm: *algorithm, key: key.clone() })),
    verifier_factory: |algorithm, key| match algorithm.family() == key.family() {
        true => Ok(Box::new(Keyed { algorithm: *algorithm, key: key.clone() })),
        false => Err(ErrorKind::InvalidAlgorithm.into()),
    },
    // They only make JWKs of keys, which skiff does itself.
    key_utils: KeyUtils::new_unimplemented(),
};

struct Keyed<K> {
    algorithm: Algorithm,
    key: K,
}

/// Signs with ES256, ES384 or RS256.
pub fn encode(header: &Header, claims: &impl Serialize, key: &EncodingKey) -> Result<String> {
    // It fails only if it is installed already.
    let _ = RING.install_default();
    jsonwebtoken::encode(header, claims, key)
}

/// Verifies only the signature, and returns the claims. The library would check their times by the system clock.
pub fn decode<C: DeserializeOwned>(token: &str, key: &DecodingKey, algorithm: Algorithm) -> Result<C> {
    let _ = RING.install_default();
    let mut validation = Validation::new(algorithm);
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    jsonwebtoken::decode(token, key, &validation).map(|decoded| decoded.claims)
}

impl Signer<Vec<u8>> for Keyed<EncodingKey> {
    fn try_sign(&self, message: &[u8]) -> signature::Result<Vec<u8>> {
        let random = SystemRandom::new();
        let with_curve = |curve| {
            let pair = EcdsaKeyPair::from_pkcs8(curve, self.key.as_bytes(), &random).ok()?;
            Some(pair.sign(&random, message).ok()?.as_ref().to_vec())
        };
        let signed = match self.algorithm {
            Algorithm::ES256 => with_curve(&ring_signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            Algorithm::ES384 => with_curve(&ring_signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            Algorithm::RS256 => RsaKeyPair::from_der(self.key.as_bytes()).ok().and_then(|pair| {
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(&ring_signature::RSA_PKCS1_SHA256, &random, message, &mut signed).ok()?;
                Some(signed)
            }),
            _ => None,
        };
        signed.ok_or_else(signature::Error::new)
    }
}

impl Verifier<Vec<u8>> for Keyed<DecodingKey> {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> signature::Result<()> {
        let with_der = |algorithm: &'static dyn VerificationAlgorithm| {
            let key = self.key.try_get_as_bytes();
            key.is_ok_and(|key| UnparsedPublicKey::new(algorithm, key).verify(message, signed).is_ok())
        };
        let with_rsa = |parameters: &'static ring_signature::RsaParameters| match self.key.kind() {
            DecodingKeyKind::SecretOrDer(_) => with_der(parameters),
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signed).is_ok()
            }
        };
        let is_valid = match self.algorithm {
            Algorithm::ES256 => with_der(&ring_signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => with_der(&ring_signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::RS256 => with_rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => with_rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => with_rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => with_rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => with_rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => with_rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
            _ => false,
        };
        is_valid.ok_or_else(signature::Error::new)
    }
}

impl JwtSigner for Keyed<EncodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl JwtVerifier for Keyed<DecodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::jwk::Jwk;
    use serde_json::{Value, json};

    use super::*;

    /// A public key, and a token for each of its algorithms, which `openssl dgst -sign` has signed.
    #[derive(serde::Deserialize)]
    struct Sample {
        key: Jwk,
        tokens: Vec<String>,
    }

    #[test]
    fn a_token_of_openssl_opens_only_unchanged_and_with_its_own_key() {
        let samples: Vec<Sample> = serde_json::from_str(include_str!("jwt_samples.json")).unwrap();
        for signer in &samples {
            for token in &signer.tokens {
                let algorithm = jsonwebtoken::decode_header(token).unwrap().alg;
                let open = |token: &str, key| decode::<Value>(token, &DecodingKey::from_jwk(key).unwrap(), algorithm);
                let claims = token.split('.').nth(1).unwrap();

                assert_eq!(open(token, &signer.key).unwrap(), json!({"sub": "me"}), "{algorithm:?}");
                assert!(open(&token.replace(claims, "e30"), &signer.key).is_err(), "{algorithm:?}");
                assert_eq!(samples.iter().filter(|other| open(token, &other.key).is_ok()).count(), 1, "{algorithm:?}");
            }
        }
    }
}
