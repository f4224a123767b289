//! Incremental updates of one nftables table.

use std::io::ErrorKind;
use std::process::Output;

use nftables::types::NfFamily;

use super::Transaction;

/// Desired rules of a table.
pub trait Rules: Sized {
    /// Replaces the table.
    fn replacement(&self) -> Transaction<'_>;

    /// The sets that rules add addresses to. They keep those when the table is replaced.
    fn dynamic_sets(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Changes the rules `old` to these. Empty if they are equal.
    fn difference<'a>(&'a self, old: &'a Self) -> Transaction<'a>;
}

/// A table in the kernel, with the rules that this process last applied.
pub struct Table<R> {
    family: NfFamily,
    name: String,
    /// A chain that always has rules, to detect that the table was removed or flushed.
    chain: &'static str,
    /// The applied rules. Unknown initially and after a failure.
    last: Option<R>,
}

/// Why rules could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("cannot run nft; install the nftables package")]
    Run(#[source] std::io::Error),
    #[error("nft refused the ruleset: {0}")]
    Refused(String),
}

impl<R: Rules> Table<R> {
    pub fn new(family: NfFamily, name: &str, chain: &'static str) -> Self {
        Self { family, name: name.to_owned(), chain, last: None }
    }

    /// Applies `next` in one transaction.
    ///
    /// The first call replaces the table, which may be left over from a previous process. So does a change that the
    /// kernel refuses, and the next call after a failure.
    pub async fn apply(&mut self, next: R) -> Result<(), ApplyError> {
        if let Some(last) = self.last.take() {
            let change = next.difference(&last);
            let applied = if change.is_empty() { Ok(()) } else { run(change).await };
            match applied {
                Ok(()) => {
                    self.last = Some(next);
                    return Ok(());
                }
                // Kernels before 6.2 release a map's reference to a chain with a delay.
                Err(error) => tracing::debug!(%error, table = self.name, "cannot update the table; replacing it"),
            }
        }
        self.replace(&next).await?;
        self.last = Some(next);
        Ok(())
    }

    async fn replace(&mut self, next: &R) -> Result<(), ApplyError> {
        let sets = next.dynamic_sets();
        if !sets.is_empty() {
            let listed = nft(&["-j", "list", "table", self.family_name(), &self.name], &[]).await?;
            let mut replacement = next.replacement();
            replacement.restore_elements(&sets, &listed.stdout);
            match run(replacement).await {
                Ok(()) => return Ok(()),
                // The rules matter more than what they remember.
                Err(error) => tracing::debug!(%error, table = self.name, "cannot keep the elements of dynamic sets"),
            }
        }
        run(next.replacement()).await
    }

    fn family_name(&self) -> &'static str {
        match self.family {
            NfFamily::IP => "ip",
            NfFamily::IP6 => "ip6",
            NfFamily::Bridge => "bridge",
            _ => "inet",
        }
    }

    /// Detects that the table was removed, so that the next call of `apply` creates it.
    pub async fn check(&mut self) {
        let listing = ["-j", "-t", "list", "chain", self.family_name(), &self.name, self.chain];
        let has_rules = |output: Output| output.stdout.windows(7).any(|text| text == br#"{"rule""#);
        if self.last.is_some() && nft(&listing, &[]).await.is_ok_and(|output| !has_rules(output)) {
            tracing::warn!(table = self.name, "the table was removed; recreating it");
            self.last = None;
        }
    }

    /// Removes the table if it exists.
    pub async fn remove(&mut self) -> Result<(), ApplyError> {
        self.last = None;
        let mut removal = Transaction::new(self.family, &self.name);
        removal.remove_table();
        run(removal).await
    }

    /// Removes a table whose family the kernel may lack. Such a kernel would refuse [`Self::remove`].
    pub(crate) async fn remove_if_listed(&mut self) -> Result<(), ApplyError> {
        self.last = None;
        let listing = nft(&["list", "tables"], &[]).await?;
        let line = format!("table {} {}", self.family_name(), self.name);
        let is_listed = String::from_utf8_lossy(&listing.stdout).lines().any(|listed| listed == line);

        if is_listed || !listing.status.success() { self.remove().await } else { Ok(()) }
    }

    pub(crate) fn is_current(&self) -> bool {
        self.last.is_some()
    }
}

async fn run(transaction: Transaction<'_>) -> Result<(), ApplyError> {
    let script = transaction.to_json();
    drop(transaction);
    let output = nft(&["-j", "-f", "-"], &script).await?;

    match output.status.code() {
        Some(0) => Ok(()),
        Some(_) => {
            let error_text = String::from_utf8_lossy(&output.stderr);
            Err(ApplyError::Refused(error_text.lines().take(5).collect::<Vec<_>>().join("; ")))
        }
        None => {
            Err(ApplyError::Refused(format!("it ended with {}; if it has crashed, upgrade nftables", output.status)))
        }
    }
}

async fn nft(arguments: &[&str], input: &[u8]) -> Result<Output, ApplyError> {
    super::run(arguments, input).await.map_err(|error| match error.kind() {
        ErrorKind::TimedOut => ApplyError::Refused("it hung and was killed; see the kernel's log".into()),
        _ => ApplyError::Run(error),
    })
}
