//! The elliptic curve cryptography that Go has and ring lacks: P-521, ECDSA with SHA-512, and private keys that do not
//! include their public key. Everything else stays with ring, which is faster.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::elliptic_curve::sec1::ToSec1Point;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::{ActiveKeyExchange, KeyProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls_pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};

use crate::{der, keys, random_bytes};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static P256_SHA512: Ecdsa = Ecdsa(Curve::P256, &SHA512, ECDSA_SHA512);
static P384_SHA512: Ecdsa = Ecdsa(Curve::P384, &SHA512, ECDSA_SHA512);
static P521_SHA256: Ecdsa = Ecdsa(Curve::P521, &SHA256, ECDSA_SHA256);
static P521_SHA384: Ecdsa = Ecdsa(Curve::P521, &SHA384, ECDSA_SHA384);
static P521_SHA512: Ecdsa = Ecdsa(Curve::P521, &SHA512, ECDSA_SHA512);

/// Ring's signature algorithms, followed by those of this file.
pub static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = super::ring_provider().signature_verification_algorithms;
    let all: [Algorithm; 5] = [&P256_SHA512, &P384_SHA512, &P521_SHA256, &P521_SHA384, &P521_SHA512];

    // TLS 1.3 uses the first algorithm of a scheme. In TLS 1.2 a scheme names only the digest, and allows every curve.
    let mut mapping = ring.mapping.to_vec();
    for (scheme, algorithms) in &mut mapping {
        let added: Algorithm = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => &P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => &P521_SHA384,
            _ => continue,
        };
        *algorithms = [*algorithms, &[added]].concat().leak();
    }
    let with_sha512: Vec<Algorithm> = vec![&P521_SHA512, &P384_SHA512, &P256_SHA512];
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, with_sha512.leak()));

    WebPkiSupportedAlgorithms { all: [ring.all, &all].concat().leak(), mapping: mapping.leak() }
});

/// Loads private keys with ring, or else as keys of this file.
#[derive(Debug)]
pub struct Keys;

/// Key exchange on P-521. In TLS 1.2, a server uses a P-521 certificate only with clients that offer it.
#[derive(Debug)]
pub struct P521Group;

#[derive(Clone, Copy, Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// A curve, a digest, and the name of such signatures in certificates.
#[derive(Debug)]
struct Ecdsa(Curve, &'static digest::Algorithm, AlgorithmIdentifier);

#[derive(Clone, Debug)]
enum PrivateKey {
    P256(p256::ecdsa::SigningKey),
    P384(p384::ecdsa::SigningKey),
    P521(p521::ecdsa::SigningKey),
}

struct P521Exchange {
    secret: p521::SecretKey,
    public: p521::Sec1Point,
}

impl Curve {
    fn id(self) -> AlgorithmIdentifier {
        match self {
            Self::P256 => ECDSA_P256,
            Self::P384 => ECDSA_P384,
            Self::P521 => ECDSA_P521,
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let digest = digest::digest(self.1, message);
        macro_rules! verify_on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    key.verify_prehash(digest.as_ref(), &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify_on!(p256),
            Curve::P384 => verify_on!(p384),
            Curve::P521 => verify_on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.2
    }
}

/// Verifies a signature of a JSON Web Token with the algorithm ES512. `point` is a P-521 key in SEC 1.
pub fn is_es512_signature(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let Ok(key) = p521::ecdsa::VerifyingKey::from_sec1_bytes(point) else { return false };
    let Ok(signature) = p521::ecdsa::Signature::from_slice(signature) else { return false };
    key.verify_prehash(digest::digest(&SHA512, message).as_ref(), &signature).is_ok()
}

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        rustls::crypto::ring::sign::any_supported_type(&key).or_else(|error| {
            let key: Arc<dyn SigningKey> = Arc::new(PrivateKey::parse(&key).ok_or(error)?);
            Ok(key)
        })
    }
}

impl PrivateKey {
    fn parse(key: &PrivateKeyDer<'_>) -> Option<Self> {
        // PKCS #8 has a version, the curve, and the key in SEC 1. That has a version and the secret number.
        let envelope = keys::pkcs8(key)?;
        let parts = der::elements(&envelope)?;
        let algorithm = der::content(parts.get(1)?)?;
        let secret = der::content(der::elements(der::content(parts.get(2)?)?)?.get(1)?)?;

        match [Curve::P256, Curve::P384, Curve::P521].into_iter().find(|curve| *curve.id() == *algorithm)? {
            Curve::P256 => p256::ecdsa::SigningKey::from_slice(secret).ok().map(Self::P256),
            Curve::P384 => p384::ecdsa::SigningKey::from_slice(secret).ok().map(Self::P384),
            Curve::P521 => p521::ecdsa::SigningKey::from_slice(secret).ok().map(Self::P521),
        }
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(match self {
            Self::P256(key) => public_key_to_spki(&ECDSA_P256, key.verifying_key().to_sec1_point(false)),
            Self::P384(key) => public_key_to_spki(&ECDSA_P384, key.verifying_key().to_sec1_point(false)),
            Self::P521(key) => public_key_to_spki(&ECDSA_P521, key.verifying_key().to_sec1_point(false)),
        })
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match self {
            Self::P256(key) => key.try_sign(message).map(|it: p256::ecdsa::DerSignature| it.as_bytes().to_vec()),
            Self::P384(key) => key.try_sign(message).map(|it: p384::ecdsa::DerSignature| it.as_bytes().to_vec()),
            Self::P521(key) => key.try_sign(message).map(|it: p521::ecdsa::DerSignature| it.as_bytes().to_vec()),
        };
        signature.map_err(|error| Error::General(format!("cannot sign: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        match self {
            Self::P256(_) => SignatureScheme::ECDSA_NISTP256_SHA256,
            Self::P384(_) => SignatureScheme::ECDSA_NISTP384_SHA384,
            Self::P521(_) => SignatureScheme::ECDSA_NISTP521_SHA512,
        }
    }
}

impl SupportedKxGroup for P521Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        // 521 random bits. One in 2^260 such numbers is not a valid key.
        let mut bytes = random_bytes::<66>();
        bytes[0] &= 1;
        let secret = p521::SecretKey::from_slice(&bytes).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = secret.public_key().to_sec1_point(false);
        Ok(Box::new(P521Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        // TLS allows only uncompressed points, which are as long as the own one.
        let point = p521::PublicKey::from_sec1_bytes(peer).ok().filter(|_| peer.len() == self.public.len());
        let shared = self.secret.diffie_hellman(&point.ok_or(PeerMisbehaved::InvalidKeyShare)?);
        Ok(SharedSecret::from(&shared.raw_secret_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_bytes()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
