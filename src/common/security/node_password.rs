//! Node passwords, which tie a node name to one machine: where their hashes are stored, and how they are verified.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use sha2::{Digest, Sha256};

use super::same_secret;
use skiff_base::hex::hex;

pub const NAMESPACE: &str = "kube-system";
/// The scrypt cost with which k3s hashes: log2 of N, r and p. It takes 32 MiB. A stored hash may not ask for more.
const K3S_COST: (u8, u32, u32) = (15, 8, 1);

/// The Secret that holds the hash of a node's password.
pub fn secret_name(node: &str) -> String {
    format!("{node}.node-password.skiff")
}

/// All Secrets that can hold a hash of a node's password. The first one that exists counts. The second comes with a
/// cluster that was migrated from k3s.
pub fn secret_names(node: &str) -> [String; 2] {
    [secret_name(node), format!("{node}.node-password.k3s")]
}

/// Hashes the password. A plain hash is enough, because passwords are long and random.
pub fn hash(node: &str, password: &str) -> String {
    hex(&Sha256::digest(format!("{node}\n{password}")))
}

/// Whether `password` has this hash of k3s, `$1:SALT:LOG_N:R:P:KEY`. Slow: it runs scrypt.
pub fn matches_k3s(hash: &str, password: &str) -> bool {
    compare_with_k3s(hash, password) == Some(true)
}

fn compare_with_k3s(hash: &str, password: &str) -> Option<bool> {
    let ["$1", salt, log_n, r, p, key] = hash.split(':').collect::<Vec<_>>()[..] else { return None };
    let salt = (0..salt.len()).step_by(2).map(|at| u8::from_str_radix(salt.get(at..at + 2)?, 16).ok());
    let salt: Vec<u8> = salt.collect::<Option<_>>()?;
    let key = STANDARD_NO_PAD.decode(key).ok()?;

    let log_n = log_n.parse().ok().filter(|log_n| *log_n <= K3S_COST.0)?;
    let r = r.parse().ok().filter(|r| *r <= K3S_COST.1)?;
    let p = p.parse().ok().filter(|p| *p <= K3S_COST.2)?;
    // This also refuses a key that is too short to prove anything.
    let params = scrypt::Params::new(log_n, r, p).ok()?;

    let mut derived = vec![0; key.len()];
    scrypt::scrypt(password.as_bytes(), &salt, &params, &mut derived).ok()?;
    Some(same_secret(&derived, &key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of `sesame`, from Python's `hashlib.scrypt`, with a low cost.
    const HASH: &str = "$1:0123456789abcdef:4:8:1:rzUxjlgJOMKhMOWxP3g636FuiNr0RZ2XCDGtx1hdNrhn3YSjkUXcCv4xkTcgcRyEuq4ZlDwdj4knTdcVEWa99g";

    #[test]
    fn a_hash_of_k3s_accepts_only_its_password() {
        assert!(matches_k3s(HASH, "sesame"));
        assert!(!matches_k3s(HASH, "sesame\n") && !matches_k3s(HASH, ""));
    }

    #[test]
    fn damaged_and_costly_hashes_accept_nothing() {
        let costly = HASH.replace(":4:8:1:", ":40:8:1:");
        for hash in ["", "$1:00:4:8:1:", "$1:ü0:4:8:1:AAAA", &HASH.replace("$1", "$2"), &costly] {
            assert!(!matches_k3s(hash, "sesame"), "{hash}");
        }
    }
}
