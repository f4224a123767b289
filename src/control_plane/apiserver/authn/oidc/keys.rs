//! An issuer's public keys, and token verification.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::Jwk;

use skiff_object::tree::{Tree, TreePath, from_tree};
use skiff_security::{jwt, tls};

/// Further keys of an issuer are ignored.
const KEYS_MAX: usize = 100;
/// Longer tokens are not parsed.
pub const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// How far the issuer's clock may be ahead.
const NOT_BEFORE_LEEWAY_SECS: i64 = 300;
/// The first byte of a point that has both coordinates.
const UNCOMPRESSED: u8 = 4;

/// A signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// One of those that jsonwebtoken verifies.
    Common(jsonwebtoken::Algorithm),
    Es512,
}

/// What a token says about its signature.
pub struct Header {
    name: String,
    algorithm: Algorithm,
    pub kid: Option<String>,
}

/// Public keys with their IDs.
#[derive(Default)]
pub struct Keys(Vec<(Option<String>, Key)>);

enum Key {
    Common(DecodingKey),
    /// An uncompressed point.
    P521(Vec<u8>),
}

impl Header {
    fn of(token: &str) -> Option<Self> {
        let header = decode_part(token.split('.').next()?)?;
        let algorithm = match header.text("alg") {
            "ES512" => Algorithm::Es512,
            name => Algorithm::Common(name.parse().ok()?),
        };
        Some(Self { name: header.text("alg").to_owned(), algorithm, kid: key_id(&header) })
    }
}

impl Key {
    fn read(key: &Tree) -> Option<Self> {
        // Anyone could sign with a published symmetric key.
        if key.text("use") == "enc" || key.text("kty") == "oct" {
            return None;
        }
        if key.text("kty") == "EC" && key.text("crv") == "P-521" {
            let x = BASE64.decode(key.text("x")).ok()?;
            let y = BASE64.decode(key.text("y")).ok()?;
            return Some(Self::P521([vec![UNCOMPRESSED], x, y].concat()));
        }
        let jwk: Jwk = from_tree(key).ok()?;
        DecodingKey::from_jwk(&jwk).ok().map(Self::Common)
    }

    /// The claims of `token`, if this key has signed it.
    fn open(&self, token: &str, algorithm: Algorithm) -> Option<Tree> {
        match (self, algorithm) {
            (Self::Common(key), Algorithm::Common(algorithm)) => jwt::decode(token, key, algorithm).ok(),
            (Self::P521(point), Algorithm::Es512) => {
                let (signed, signature) = token.rsplit_once('.')?;
                let is_signed = tls::is_es512_signature(point, signed.as_bytes(), &BASE64.decode(signature).ok()?);
                untrusted_claims(token).filter(|_| is_signed)
            }
            (Self::Common(_), Algorithm::Es512) | (Self::P521(_), Algorithm::Common(_)) => None,
        }
    }
}

impl Keys {
    /// Parses a JWKS document, skipping unsupported key types.
    pub fn read(document: &Tree) -> Self {
        let keys = document.items("keys").iter().take(KEYS_MAX);
        Self(keys.filter_map(|key| Some((key_id(key), Key::read(key)?))).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, id: Option<&str>) -> bool {
        id.is_none_or(|id| self.0.iter().any(|(own, _)| own.as_deref() == Some(id)))
    }

    /// Verifies the signature with one of the keys and `algorithms`. Returns the claims.
    pub fn verify(&self, token: &str, algorithms: &[Algorithm]) -> Result<Tree, String> {
        let header = Header::of(token).ok_or("malformed token")?;
        if !algorithms.contains(&header.algorithm) {
            return Err(format!("id token signed with unsupported algorithm {}", header.name));
        }
        let fits = |own: &Option<String>| match (&header.kid, own) {
            (Some(wanted), Some(own)) => wanted == own,
            _ => true,
        };
        let mut keys = self.0.iter().filter(|(own, _)| fits(own));
        let claims = keys.find_map(|(_, key)| key.open(token, header.algorithm));
        claims.ok_or_else(|| "failed to verify signature".to_owned())
    }
}

/// The unverified issuer and header of a token.
pub fn untrusted(token: &str) -> Option<(String, Header)> {
    let claims = untrusted_claims(token)?;
    Some((issuer_of(&claims)?.to_owned(), Header::of(token)?))
}

pub fn untrusted_claims(token: &str) -> Option<Tree> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let parts: Vec<&str> = token.split('.').collect();
    let [_, payload, _] = parts.as_slice() else { return None };
    decode_part(payload)
}

fn decode_part(part: &str) -> Option<Tree> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

fn key_id(of: &Tree) -> Option<String> {
    of.get("kid").and_then(Tree::as_str).map(str::to_owned)
}

/// Validates the claims that the mapping does not cover. Returns the expiry time.
pub fn check(claims: &Tree, issuer: &str, audiences: &[String], now_secs: i64) -> Result<i64, String> {
    if issuer_of(claims) != Some(issuer) {
        return Err("id token issued by a different provider".into());
    }
    let meant: Vec<&str> = match claims.get("aud") {
        Some(Tree::String(one)) => vec![one],
        Some(Tree::Array(many)) => many.iter().filter_map(Tree::as_str).collect(),
        _ => Vec::new(),
    };
    if !audiences.iter().any(|own| meant.contains(&own.as_str())) {
        return Err(format!("expected audience in {audiences:?} got {meant:?}"));
    }
    let ends = time(claims, "exp")?.ok_or("token has no expiry")?;
    if now_secs > ends {
        return Err("token is expired".into());
    }
    if time(claims, "nbf")?.is_some_and(|start| now_secs + NOT_BEFORE_LEEWAY_SECS < start) {
        return Err("current time is before the token's nbf".into());
    }
    Ok(ends)
}

/// Google also names itself without a scheme, as OpenID Connect allows it to.
fn issuer_of(claims: &Tree) -> Option<&str> {
    let issuer = claims.get("iss")?.as_str()?;
    Some(if issuer == "accounts.google.com" { "https://accounts.google.com" } else { issuer })
}

/// Seconds since the Unix epoch. Some issuers put the number in quotes.
fn time(claims: &Tree, name: &str) -> Result<Option<i64>, String> {
    let secs = match claims.get(name) {
        None | Some(Tree::Null) => return Ok(None),
        Some(Tree::String(text)) => text.parse::<f64>().ok().filter(|secs| secs.is_finite()),
        Some(other) => other.as_f64(),
    };
    secs.map(|secs| Some(secs as i64)).ok_or_else(|| format!("the claim {name} is not a time"))
}
