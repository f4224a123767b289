//! Join tokens: a secret and the hash of the cluster's CA.
//!
//! The formats are k3s's: `K10<hash>::<user>:<secret>` and, for bootstrap tokens, `K10<hash>::<id>.<secret>`. A joining
//! machine verifies the server's CA with the hash, and the server authenticates the machine with the secret.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::pki::FORMER_HASHES;
use super::{SecurityError, random_bytes, same_secret};
use skiff_base::fs;
use skiff_base::hex::hex;

const PREFIX: &str = "K10";
/// The user of the token that both servers and agents can join with.
pub const SERVER: &str = "server";
/// The user of the token that only agents can join with.
pub const AGENT: &str = "node";

#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the server CA's PEM file in hex. Empty if the token contains only a secret.
    pub authority_hash: String,
    /// Empty for bootstrap tokens, whose secret contains their ID.
    user: String,
    secret: String,
}

impl JoinToken {
    /// Parses a token or a plain secret.
    pub fn parse(text: &str) -> Self {
        // An editor may have put a byte order mark into the token's file.
        let text = text.trim_start_matches('\u{feff}').trim();
        let full = text.strip_prefix(PREFIX).and_then(|rest| rest.split_once("::"));
        let (hash, credentials) = full.unwrap_or(("", text));
        let (user, secret) = match full {
            Some(_) => credentials.split_once(':').unwrap_or(("", credentials)),
            None => (SERVER, credentials),
        };
        Self { authority_hash: hash.to_ascii_lowercase(), user: user.to_owned(), secret: secret.to_owned() }
    }

    /// The token of `user` in the cluster whose authority is `authority_pem`.
    pub fn new(user: &str, secret: &str, authority_pem: &str) -> Self {
        Self { authority_hash: hash(authority_pem), user: user.to_owned(), secret: secret.to_owned() }
    }

    /// The server token for the CA `authority_pem`. Uses the given secret, else the one in `file`, else a new one.
    /// Updates the file.
    pub fn ensure(file: &Path, given: Option<&str>, authority_pem: &str) -> Result<Self, SecurityError> {
        let found = Self::keep_if_any(file, given, SERVER, authority_pem)?;
        found.map_or_else(|| Self::new(SERVER, &hex(&random_bytes::<16>()), authority_pem).kept(file), Ok)
    }

    /// The token of `user`, with the given secret or else the one in `file`. Updates the file.
    pub fn keep_if_any(
        file: &Path,
        given: Option<&str>,
        user: &str,
        authority_pem: &str,
    ) -> Result<Option<Self>, SecurityError> {
        let stored = fs::read_if_exists(file)?;
        let known = given.or(stored.as_deref()).map(|text| Self::new(user, &Self::parse(text).secret, authority_pem));
        let Some(token) = known else { return Ok(None) };

        match token.clone().kept(file) {
            // The secret is in the configuration or in the file already, so the next start has it too.
            Err(error) if fs::is_disk_full(&error) => {
                tracing::warn!(path = %file.display(), "disk full: cannot update the token file");
                Ok(Some(token))
            }
            kept => kept.map(Some),
        }
    }

    /// Writes the token to `file` if its content differs.
    pub fn kept(self, file: &Path) -> Result<Self, SecurityError> {
        let text = format!("{}\n", self.reveal());
        if fs::read_if_exists(file)?.as_deref() != Some(&text) {
            fs::write_atomic(file, text.as_bytes(), 0o600)?;
        }
        Ok(self)
    }

    /// The full token, including the secret.
    pub fn reveal(&self) -> String {
        let Self { authority_hash, user, secret } = self;
        match user.as_str() {
            "" => format!("{PREFIX}{authority_hash}::{secret}"),
            user => format!("{PREFIX}{authority_hash}::{user}:{secret}"),
        }
    }

    pub fn secret(&self) -> &str {
        &self.secret
    }

    pub fn accepts_secret(&self, offered: &str) -> bool {
        !self.secret.is_empty() && same_secret(self.secret.as_bytes(), offered.as_bytes())
    }

    /// Fails for a secret that is quickly guessed. Whoever has a snapshot can try guesses without limit.
    pub fn check_strength(&self) -> Result<(), &'static str> {
        let is_number = self.secret.bytes().all(|byte| byte.is_ascii_digit());
        let is_short = self.secret.chars().count() < if is_number { 16 } else { 8 };
        let word = self.secret.trim_end_matches(|c: char| !c.is_alphabetic()).to_lowercase();
        if ["changeme", "kubernetes", "mysecret", "password", "secret", "supersecret"].contains(&word.as_str()) {
            return Err("it is a common word, and so too easy to guess. `skiff token generate` prints a good one");
        }
        if is_short || self.secret.chars().collect::<BTreeSet<_>>().len() < 5 {
            return Err(
                "it is too easy to guess: use at least 8 characters of which 5 differ, or 16 if all are digits. \
                        `skiff token generate` prints a good one",
            );
        }
        Ok(())
    }

    /// Whether the CA certificate matches the hash. A plain secret matches any, so it needs a [proof](crate::join_proof).
    pub fn accepts_authority(&self, authority_pem: &str) -> bool {
        self.authority_hash.is_empty() || self.authority_hash == hash(authority_pem)
    }

    /// Whether the token is from before a rotation of the CA whose files are in `folder`.
    pub fn is_of_former_authority(&self, folder: &Path) -> Result<bool, SecurityError> {
        let former = fs::read_if_exists(&folder.join(FORMER_HASHES))?.unwrap_or_default();
        Ok(former.lines().any(|hash| hash == self.authority_hash))
    }
}

/// The list of former CA hashes, including that of `authority_pem`.
pub fn with_former(list: &str, authority_pem: &str) -> String {
    let hash = hash(authority_pem);
    if list.contains(&hash) { list.to_owned() } else { format!("{list}{hash}\n") }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}::(secret)", self.authority_hash)
    }
}

/// Identifies a CA in tokens and snapshots.
pub fn hash(authority_pem: &str) -> String {
    hex(&Sha256::digest(authority_pem.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_is_quickly_guessed_is_weak() {
        for weak in ["", "1234", "secret", "123456789012", "abababababab", "K10abc::server:1234"] {
            assert!(JoinToken::parse(weak).check_strength().is_err(), "{weak}");
        }
        assert_eq!(JoinToken::parse("open-sesame").check_strength(), Ok(()));
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_token() {
        assert_eq!(JoinToken::parse("\u{feff}K10ab::server:hush\r").reveal(), "K10ab::server:hush");
    }

    #[test]
    fn a_generated_token_persists_until_a_secret_is_set() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        let first = JoinToken::ensure(&file, None, "authority").unwrap();
        assert_eq!(JoinToken::ensure(&file, None, "authority").unwrap(), first);
        assert_eq!(JoinToken::parse(&first.reveal()), first);

        let given = JoinToken::ensure(&file, Some("sesame"), "authority").unwrap();
        assert!(given.accepts_secret("sesame") && !given.accepts_secret("Sesame") && !given.accepts_secret(""));
        assert!(given.accepts_authority("authority") && !given.accepts_authority("impostor"));
        assert!(JoinToken::parse("sesame").accepts_authority("any"));
        assert!(std::fs::read_to_string(&file).unwrap().ends_with("::server:sesame\n"));

        let agents = folder.path().join("agent-token");
        assert_eq!(JoinToken::keep_if_any(&agents, None, AGENT, "authority").unwrap(), None);
        let agent = JoinToken::keep_if_any(&agents, Some("open"), AGENT, "authority").unwrap().unwrap();
        assert!(agent.reveal().ends_with("::node:open") && agent.authority_hash == given.authority_hash);
        assert_eq!(JoinToken::keep_if_any(&agents, None, AGENT, "authority").unwrap(), Some(agent));
    }

    #[test]
    fn a_bootstrap_token_is_its_own_user() {
        let token = JoinToken::new("", "abcdef.0123456789abcdef", "authority");
        assert!(token.reveal().ends_with("::abcdef.0123456789abcdef"));
        assert_eq!(JoinToken::parse(&token.reveal()), token);
        assert_eq!(JoinToken::parse("abcdef.0123456789abcdef").secret(), token.secret());
    }

    #[test]
    fn a_printed_token_has_no_secret() {
        let printed = |text: &str| format!("{:?}", JoinToken::parse(text));
        assert_eq!(printed("K10ab::server:hush"), "K10ab::(secret)");
        assert_eq!(printed("hush"), "K10::(secret)");
    }
}
