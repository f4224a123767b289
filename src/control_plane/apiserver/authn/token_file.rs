//! Static bearer tokens from `--token-auth-file`: lines of `token,user,uid,"group,group"`.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use skiff_object::User;

/// Users by the SHA-256 of their token, so that the time of a lookup reveals nothing about the tokens.
#[derive(Clone, Debug, Default)]
pub struct StaticTokens(BTreeMap<[u8; 32], Arc<User>>);

/// An invalid line. The message contains no token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct TokenFileError {
    line: usize,
    why: &'static str,
}

impl StaticTokens {
    /// Parses the file. As upstream, it skips lines without a token, and the last line of a token wins.
    pub fn parse(text: &str) -> Result<Self, TokenFileError> {
        let mut users = BTreeMap::new();
        // Spreadsheets may end lines with CR alone, and files that were joined have byte order marks in the middle.
        let lines = text.lines().flat_map(|line| line.split('\r')).map(|line| line.trim_start_matches('\u{feff}'));
        for (index, line) in lines.enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            let invalid = |why| TokenFileError { line: index + 1, why };
            let columns = columns(line).ok_or_else(|| invalid("a quote is not closed"))?;
            let [token, name, uid, rest @ ..] = columns.as_slice() else {
                return Err(invalid(r#"expected TOKEN,USER,UID or TOKEN,USER,UID,"GROUP,GROUP""#));
            };
            if name.is_empty() {
                return Err(invalid("the user name is empty"));
            }
            let groups = rest.first().into_iter().flat_map(|groups| groups.split(',')).map(str::trim);
            let groups = groups.filter(|group| !group.is_empty()).map(String::from).collect();
            let user = User { name: name.clone(), uid: uid.clone(), groups, ..User::default() };
            if !token.is_empty() {
                users.insert(Sha256::digest(token).into(), super::authenticated(Arc::new(user)));
            }
        }
        Ok(Self(users))
    }

    pub fn user(&self, token: &str) -> Option<Arc<User>> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&<[u8; 32]>::from(Sha256::digest(token))).cloned()
    }
}

/// The trimmed columns of a CSV line; `None` if it ends within quotes.
fn columns(line: &str) -> Option<Vec<String>> {
    let (mut columns, mut is_quoted) = (vec![String::new()], false);
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if !is_quoted || chars.next_if_eq(&'"').is_none() => is_quoted = !is_quoted,
            ',' if !is_quoted => columns.push(String::new()),
            c => columns.last_mut()?.push(c),
        }
    }
    (!is_quoted).then(|| columns.iter().map(|column| column.trim().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(file: &str, token: &str) -> String {
        match StaticTokens::parse(file).map(|tokens| tokens.user(token)) {
            Ok(Some(user)) => format!("{} {} {}", user.name, user.uid, user.groups.join("+")),
            Ok(None) => "nobody".into(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn tokens_have_a_user_and_groups() {
        let file = "one,ann,1\r\n\r\ntwo, \"b\"\"o\", 2, \"dev, ops\"\r\n,nobody,3\r\n";
        assert_eq!(user(file, "one"), "ann 1 system:authenticated");
        assert_eq!(user(file, "two"), "b\"o 2 dev+ops+system:authenticated");
        assert_eq!([user(file, ""), user(file, "on")], ["nobody", "nobody"]);
        assert_eq!(user("t,ann,1\nt,bo,2", "t"), "bo 2 system:authenticated");
    }

    #[test]
    fn no_line_ending_makes_a_token_a_group() {
        for end in ["\n", "\r\n", "\r", "\r\r\n", "\r\n\u{feff}"] {
            let file = format!("one,ann,1,\"dev\"{end}two,bo,2{end}");
            assert_eq!(user(&file, "one"), "ann 1 dev+system:authenticated");
            assert_eq!(user(&file, "two"), "bo 2 system:authenticated");
        }
        assert_eq!(user("t,ann,1\r\ru,,2", "t"), "line 3: the user name is empty");
    }

    #[test]
    fn errors_name_the_line() {
        assert_eq!(user("t,ann,1\nu,bo,2,\"dev", "t"), "line 2: a quote is not closed");
        assert_eq!(user("t,,1", "t"), "line 1: the user name is empty");
        assert!(user("t;ann;1", "t").starts_with("line 1: expected TOKEN,USER,UID"));
    }
}
