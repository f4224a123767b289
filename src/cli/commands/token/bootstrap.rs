//! Bootstrap tokens as Secrets, in kubeadm's format: `kubeadm token` reads and writes the same.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;

use skiff_config::flags::CreateTokenFlags;
use skiff_config::values::BootstrapToken;
use skiff_object::tree::json;
use skiff_object::{Timestamp, Tree, TreePath};
use skiff_security::random_bytes;

pub const TYPE: &str = "bootstrap.kubernetes.io/token";
pub const NAMESPACE: &str = "kube-system";
pub const NAME_PREFIX: &str = "bootstrap-token-";
const USAGES: [&str; 2] = ["authentication", "signing"];

/// A token as `skiff token list` shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Listed {
    pub token: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub expires: String,
    pub usages: Vec<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    pub groups: Vec<String>,
}

/// Generates a random token.
pub fn random() -> BootstrapToken {
    BootstrapToken { id: characters(6), secret: characters(16) }
}

fn characters(count: usize) -> String {
    const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    // 252 is a multiple of 36: above it, some characters would be more likely.
    let fair = std::iter::repeat_with(random_bytes::<1>).map(|[byte]| usize::from(byte)).filter(|byte| *byte < 252);
    fair.take(count).map(|byte| char::from(ALPHABET[byte % ALPHABET.len()])).collect()
}

/// The Secret that makes `token` valid.
pub fn secret(token: &BootstrapToken, flags: &CreateTokenFlags, now: Timestamp) -> Tree {
    let groups: Vec<&str> = flags.groups.iter().map(|group| group.0.as_str()).collect();
    let mut data = BTreeMap::from([
        ("token-id".to_owned(), token.id.clone()),
        ("token-secret".to_owned(), token.secret.clone()),
        ("auth-extra-groups".to_owned(), groups.join(",")),
    ]);
    if !flags.description.is_empty() {
        data.insert("description".into(), flags.description.clone());
    }
    if let Some(ttl) = flags.ttl.0 {
        data.insert("expiration".into(), Timestamp::from_secs(now.as_secs() + ttl.as_secs() as i64).to_string());
    }
    data.extend(flags.usages.iter().map(|usage| (format!("usage-bootstrap-{usage}"), "true".to_owned())));
    let data: BTreeMap<String, String> = data.into_iter().map(|(name, value)| (name, BASE64.encode(value))).collect();
    json!({
        "metadata": {"name": format!("{NAME_PREFIX}{}", token.id), "namespace": NAMESPACE}, "type": TYPE, "data": data,
    })
}

/// Parses the token in a Secret.
pub fn read(secret: &Tree) -> Listed {
    let text = |name: &str| {
        let encoded = secret.at("data").and_then(|data| data.get(name)).and_then(Tree::as_str).unwrap_or_default();
        String::from_utf8(BASE64.decode(encoded).unwrap_or_default()).unwrap_or_default()
    };
    let groups = text("auth-extra-groups");
    Listed {
        token: format!("{}.{}", text("token-id"), text("token-secret")),
        expires: text("expiration"),
        usages: USAGES.into_iter().filter(|usage| text(&format!("usage-bootstrap-{usage}")) == "true").collect(),
        description: text("description"),
        groups: groups.split(',').filter(|group| !group.is_empty()).map(str::to_owned).collect(),
    }
}

/// The tokens in kubeadm's columns.
pub fn table(tokens: &[Listed], now: Timestamp) -> String {
    const HEAD: [&str; 6] = ["TOKEN", "TTL", "EXPIRES", "USAGES", "DESCRIPTION", "EXTRA GROUPS"];
    let row = |token: &Listed| {
        let or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
        [
            token.token.clone(),
            ttl(&token.expires, now),
            or(token.expires.clone(), "<never>"),
            or(token.usages.join(","), "<none>"),
            or(token.description.clone(), "<none>"),
            or(token.groups.join(","), "<none>"),
        ]
    };
    let rows = std::iter::once(HEAD.map(str::to_owned)).chain(tokens.iter().map(row));
    skiff_admin::table::aligned(&rows.map(Vec::from).collect::<Vec<_>>())
}

/// How long a token is still valid.
fn ttl(expires: &str, now: Timestamp) -> String {
    match Timestamp::parse(expires) {
        _ if expires.is_empty() => "<forever>".into(),
        Some(end) if end > now => {
            let left = Duration::from_secs((end.as_secs() - now.as_secs()).unsigned_abs());
            match (left.as_secs() / 3_600, left.as_secs() / 60 % 60) {
                (0, 0) => format!("{}s", left.as_secs()),
                (0, minutes) => format!("{minutes}m"),
                (hours, minutes) => format!("{hours}h{minutes}m"),
            }
        }
        _ => "<expired>".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use skiff_config::commands::{Cli, Command};
    use skiff_config::flags::TokenCommand;

    fn flags(args: &str) -> CreateTokenFlags {
        let args = ["skiff", "token", "create"].into_iter().chain(args.split_whitespace());
        match Cli::try_parse_from(args).unwrap().command {
            Command::Token(flags) => match flags.command {
                Some(TokenCommand::Create(flags)) => flags,
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_created_token_is_listed_with_its_settings() {
        let now = Timestamp::from_secs(1_800_000_000);
        let flags = flags("abcdef.0123456789abcdef --ttl 90m --description lab");
        let token = flags.token.clone().unwrap();
        let secret = secret(&token, &flags, now);
        assert_eq!(secret.text("metadata.name"), "bootstrap-token-abcdef");
        let listed = read(&secret);
        assert_eq!(listed.token, "abcdef.0123456789abcdef");
        assert_eq!((listed.usages.clone(), listed.groups.len()), (vec!["authentication", "signing"], 1));
        let shown = table(std::slice::from_ref(&listed), now);
        assert!(shown.starts_with("TOKEN ") && shown.contains("1h30m") && shown.contains("lab"), "{shown}");
        assert!(table(&[listed], Timestamp::from_secs(1_900_000_000)).contains("<expired>"));
    }

    #[test]
    fn tokens_may_have_no_expiry_and_are_unique() {
        let made = secret(&random(), &flags("--ttl 0 --usages authentication"), Timestamp::from_secs(0));
        let listed = read(&made);
        assert_eq!(
            (ttl(&listed.expires, Timestamp::from_secs(0)), listed.usages),
            ("<forever>".into(), vec!["authentication"])
        );
        let (one, two) = (random(), random());
        assert!(one != two && format!("{}.{}", one.id, one.secret).parse() == Ok(one));
    }

    #[test]
    fn malformed_tokens_and_groups_are_rejected() {
        for args in ["abcdef", "ABCDEF.0123456789abcdef", "--groups system:masters", "--usages all", "--ttl soon"] {
            let args = ["skiff", "token", "create"].into_iter().chain(args.split_whitespace());
            assert!(Cli::try_parse_from(args).is_err());
        }
    }
}
