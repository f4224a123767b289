//! Password files in the format of `htpasswd`.

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::trust::fingerprint;

/// About a second on a fast core. Every step doubles the time.
const BCRYPT_COST_MAX: u32 = 14;
/// The limit of `htpasswd`.
const PASSWORD_BYTES_MAX: usize = 255;
/// Above all real hashes. A salt is hashed a thousand times, and the whole hash once for each request.
const HASH_BYTES_MAX: usize = 512;

enum Scheme<'a> {
    Bcrypt,
    Md5 { magic: &'a str, salt: &'a str, sum: &'a str },
    Sha1(&'a str),
    Plain(&'a str),
}

/// Returns each line's user and hash. Of a user's lines, nginx takes the first and Traefik the last.
pub fn parse(text: &str) -> impl DoubleEndedIterator<Item = (String, String)> {
    let lines = text.split(['\n', '\r']).map(str::trim).filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(':')).filter_map(|mut it| Some((it.next()?.into(), it.next()?.into())))
}

pub fn is_supported(hash: &str) -> bool {
    scheme(hash).is_some()
}

/// Whether `hash` is that of `password`. Slow by design.
pub fn verify(hash: &str, password: &[u8]) -> bool {
    // The time to compare digests says nothing about the values.
    let is_same = |a: &str, b: &[u8]| fingerprint([a]) == fingerprint([b]);
    match scheme(hash).filter(|_| password.len() <= PASSWORD_BYTES_MAX) {
        Some(Scheme::Bcrypt) => bcrypt::verify(password, hash).unwrap_or(false),
        Some(Scheme::Md5 { magic, salt, sum }) => is_same(sum, &md5_crypt(magic, salt.as_bytes(), password)),
        Some(Scheme::Sha1(sum)) => {
            is_same(sum, BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)).as_bytes())
        }
        Some(Scheme::Plain(text)) => is_same(text, password),
        None => false,
    }
}

fn scheme(hash: &str) -> Option<Scheme<'_>> {
    if hash.len() > HASH_BYTES_MAX {
        return None;
    }
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, _] if hash.is_ascii() => {
            (cost.parse::<u32>().ok()? <= BCRYPT_COST_MAX).then_some(Scheme::Bcrypt)
        }
        ["", magic @ ("apr1" | "1"), salt, sum] => Some(Scheme::Md5 { magic, salt, sum }),
        _ => hash.strip_prefix("{SHA}").map(Scheme::Sha1).or(hash.strip_prefix("{PLAIN}").map(Scheme::Plain)),
    }
}

/// The MD5-based `crypt` of FreeBSD, which Apache uses with another magic string.
fn md5_crypt(magic: &str, salt: &[u8], password: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const OUTPUT_ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let (mut input, len) = ([password, b"$", magic.as_bytes(), b"$", salt].concat(), password.len());
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(len));
    input.extend((0..usize::BITS - len.leading_zeros()).map(|bit| if (len >> bit) & 1 == 1 { 0 } else { password[0] }));
    let sum = (0..1000).fold(Md5::digest(input), |sum, round| {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless_multiple = |of: i32, bytes| if round % of == 0 { &[][..] } else { bytes };
        Md5::digest([first, unless_multiple(3, salt), unless_multiple(7, password), last].concat())
    });
    let bits = u128::from_le_bytes(OUTPUT_ORDER.map(|index| sum[index]));
    (0..22).map(|digit| ALPHABET[(bits >> (6 * digit)) as usize & 63]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_openssl_and_libcrypt_accept_only_their_password() {
        for hash in [
            "$apr1$m0rPzXJ8$k8BOYAQ6DGi/TLhqfyrGa/",
            "$1$abc$4SeoWLFCi7RNFKxJkieb9.",
            "$2y$04$abcdefghijklmnopqrstuuenF1b4vya0nd.CKyTHkg5mjM.qO5U4S",
            "{SHA}Ue98MT/+Asm6keu1EDPXapRA9y4=",
        ] {
            assert!(verify(hash, b"a password of more than 16 bytes"), "{hash}");
            assert!(!verify(hash, b"another") && !verify(hash, b"") && !verify(hash, hash.as_bytes()), "{hash}");
        }
    }

    #[test]
    fn unknown_and_too_expensive_hashes_accept_nothing() {
        for hash in ["", "secret", "$6$salt$sum", "$2y$31$sum", &format!("$1${}$sum", "s".repeat(HASH_BYTES_MAX))] {
            assert!(!is_supported(hash) && !verify(hash, hash.as_bytes()), "{hash}");
        }
    }
}
