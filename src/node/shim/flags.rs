//! The command line, in the syntax of Go's package `flag`.

use crate::error::{Error, Result};

#[derive(Debug, Default, PartialEq)]
pub struct Flags {
    pub action: Action,
    pub namespace: String,
    pub id: String,
    /// containerd's gRPC socket. It only names the shim's own socket.
    pub address: String,
    pub bundle: String,
    pub containerd_binary: String,
}

#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub enum Action {
    #[default]
    Serve,
    Start,
    Delete,
    Info,
    Version,
    /// Keeps a user namespace alive until the standard input ends.
    Hold,
}

impl Flags {
    pub fn parse(mut words: impl Iterator<Item = String>) -> Result<Flags> {
        let mut flags = Flags::default();
        while let Some(word) = words.next() {
            let (name, value) = word.split_once('=').map_or((&*word, None), |(name, value)| (name, Some(value)));
            let missing = || Error::InvalidArgument(format!("{name} needs a value"));
            let mut value = || value.map(str::to_owned).or_else(|| words.next()).ok_or_else(missing);
            match if name.starts_with("--") { &name[1..] } else { name } {
                "-namespace" => flags.namespace = value()?,
                "-id" => flags.id = value()?,
                "-address" => flags.address = value()?,
                "-bundle" => flags.bundle = value()?,
                "-publish-binary" => flags.containerd_binary = value()?,
                "-debug" => (),
                "-info" => flags.action = Action::Info,
                "-v" | "-version" => flags.action = Action::Version,
                "start" => flags.action = Action::Start,
                "delete" => flags.action = Action::Delete,
                "hold" => flags.action = Action::Hold,
                _ => return Err(Error::InvalidArgument(format!("unknown argument {word}"))),
            }
        }

        let has_task = matches!(flags.action, Action::Serve | Action::Start | Action::Delete);
        if has_task && (flags.namespace.is_empty() || flags.id.is_empty()) {
            return Err(Error::InvalidArgument("-namespace and -id are required".into()));
        }
        Ok(flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Flags> {
        Flags::parse(line.split(' ').map(str::to_owned))
    }

    #[test]
    fn a_value_is_never_taken_for_the_action() {
        let flags = parse("-namespace k8s.io --address=/a=b -id delete -debug start").unwrap();
        assert_eq!((flags.action, &*flags.id, &*flags.address), (Action::Start, "delete", "/a=b"));
    }

    #[test]
    fn only_actions_on_a_task_need_its_name() {
        assert_eq!(parse("-info").unwrap().action, Action::Info);
        for line in ["start", "-namespace a -id", "-namespace a -id b stop"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
