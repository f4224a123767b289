//! Makes failures of nft problems of the machine. Otherwise only the log would say that the rules are out of date.

use std::error::Error;
use std::time::{Duration, Instant};

use super::program;
use skiff_base::error::ErrorChain;
use skiff_base::problems::Problems;

pub const UNFIT_HOST_NFT: &str = "UnfitHostNft";
pub const SOURCE_FILTER_FAILS: &str = "SourceFilterFails";
/// A single nft can fail for want of memory, and the next attempt repairs that.
const GRACE: Duration = Duration::from_secs(8);
/// The message goes into the Node, beside those of other problems.
const ERROR_CHARS_MAX: usize = 300;

/// Follows the attempts to apply one kind of rules.
pub(crate) struct Reporter {
    problems: Problems,
    reason: &'static str,
    effect: &'static str,
    failing_since: Option<Instant>,
}

impl Reporter {
    pub fn of_services(problems: Problems) -> Self {
        let effect = "the rules for Services and the traffic of pods are out of date";
        Self { problems, reason: "ServiceRulesFail", effect, failing_since: None }
    }

    pub fn of_policies(problems: Problems) -> Self {
        let effect = "changes of NetworkPolicies are not enforced, and new pods wait";
        Self { problems, reason: "PolicyRulesFail", effect, failing_since: None }
    }

    pub fn of_boundary(problems: Problems) -> Self {
        let effect = "the rules that keep other machines from pods are out of date";
        Self { problems, reason: "BoundaryRulesFail", effect, failing_since: None }
    }

    pub fn of_source_filter(problems: Problems) -> Self {
        let effect = "pods can get around NetworkPolicies with forged source addresses; the filter against that needs \
                      a kernel with CONFIG_NF_TABLES_BRIDGE";
        Self { problems, reason: SOURCE_FILTER_FAILS, effect, failing_since: None }
    }

    /// Takes the outcome of the latest attempt.
    pub fn report(&mut self, failure: Option<&(impl Error + 'static)>, now: Instant) {
        self.failing_since = failure.map(|_| self.failing_since.unwrap_or(now));
        let lasting = failure.filter(|_| self.failing_since.is_some_and(|since| now - since >= GRACE));
        let message = lasting.map(|error| {
            let error: String = ErrorChain(error).to_string().chars().take(ERROR_CHARS_MAX).collect();
            format!("{}: {error}", self.effect)
        });
        self.problems.set(self.reason, message);

        let unfit = program::replaced().map(|program| {
            format!(
                "{} is too old, lacks JSON or crashes on the sets of a later nft, so skiff uses its own, whose rules \
                 may crash it too; upgrade nftables and restart skiff, or reboot, without any pod that makes such sets",
                program.display()
            )
        });
        self.problems.set(UNFIT_HOST_NFT, unfit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::ApplyError;

    #[test]
    fn only_a_lasting_failure_is_a_problem() {
        let dir = tempfile::tempdir().unwrap();
        let problems = Problems::in_dir(dir.path());
        let mut reporter = Reporter::of_policies(problems.clone());
        let (error, start) = (ApplyError::Refused("no ".repeat(1_000)), Instant::now());
        let mut after = |graces: u32, failure: Option<&ApplyError>| {
            reporter.report(failure, start + GRACE * graces);
            problems.all()
        };

        assert_eq!(after(0, Some(&error)), []);
        assert_eq!(after(1, None), []);
        assert_eq!(after(2, Some(&error)), []);

        let (reason, message) = after(3, Some(&error)).remove(0);
        assert_eq!(reason, "PolicyRulesFail");
        assert!(message.contains("nft refused the ruleset: no") && message.len() < 400, "{message}");
        assert_eq!(after(4, None), []);
    }
}
