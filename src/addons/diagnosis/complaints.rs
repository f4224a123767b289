//! Whether the log of a ready container shows that it cannot do its work.
//!
//! Without a readiness probe, a program that retries for ever is ready. Messages of the common libraries count, for faults
//! that do not pass by themselves. Any other error counts if the program writes the same line again and again.

use crate::output::{self, has_any};

const KNOWN_REPEATS_MIN: usize = 2;
const OTHER_REPEATS_MIN: usize = 3;
/// What servers write about a probe that only connects, or about `pg_isready` without a user, and denials of errors.
const HARMLESS: [&str; 9] = [
    "broken pipe",
    "connection reset",
    "eof",
    "handshake",
    "no error",
    "role \"root\" does not exist",
    "startup packet",
    "unexpectedly closed",
    "without error",
];
/// What a program can do without, as it has to on a site without the Internet.
const OPTIONAL: [&str; 6] = ["analytics", "for update", "telemetry", "update check", "usage stats", "version check"];
/// A line has its level among its first words.
const LEVEL_WORDS_MAX: usize = 6;
/// These words keep their punctuation, which a count such as `errors=0` lacks.
const FAILURE_WORDS: [&str; 10] =
    ["error:", "error ", "error]", "error\"", "failed to", "failed:", "fatal", "cannot ", "could not", "unable to"];
const REFUSALS: [&str; 9] = [
    "is forbidden: user",
    "certificate signed by unknown authority",
    "certificate verify failed",
    "connection refused",
    "econnrefused",
    "no space left on device",
    "out of memory",
    "permission denied",
    "read-only file system",
];

/// The last complaint, if at least half of the `recent` lines are complaints and the log has not gone on since.
pub fn repeated(recent: &str) -> Option<String> {
    // A message may go on in indented lines, as a stack or an answer in JSON does.
    let continues = |line: &str| line.starts_with([' ', '\t']) || line.trim_end().len() <= 1;
    let lines: Vec<&str> = recent.lines().filter(|line| !continues(line) || is_known(line)).map(str::trim).collect();

    // A line such as "retrying in 5 s" may follow it.
    lines.iter().rev().take(2).filter(|line| !is_routine(line)).find_map(|last| {
        let (count, count_min) = if is_known(last) {
            (lines.iter().filter(|line| is_known(line) && !is_routine(line)).count(), KNOWN_REPEATS_MIN)
        } else if has_any(last, &FAILURE_WORDS) {
            (lines.iter().filter(|line| words(line).eq(words(last))).count(), OTHER_REPEATS_MIN)
        } else {
            return None;
        };
        (count >= count_min && 2 * count >= lines.len()).then(|| output::quoted(last))
    })
}

fn is_known(line: &str) -> bool {
    has_any(line, &REFUSALS) || output::has_unresolved_name(line) || output::has_refused_login(line)
}

/// Whether it is harmless, or its program gives it a low level in JSON, logfmt, klog or plain text.
fn is_routine(line: &str) -> bool {
    let is_low = |word: &str| ["debug", "info", "trace"].iter().any(|level| word.eq_ignore_ascii_case(level));
    let is_of_klog = line.strip_prefix('I').is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
    is_of_klog || has_any(line, &HARMLESS) || has_any(line, &OPTIONAL) || words(line).take(LEVEL_WORDS_MAX).any(is_low)
}

/// Leaves out numbers, so that times and counters do not matter.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|it: char| !it.is_ascii_alphabetic()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_mostly_complains_and_still_does_counts() {
        let refused = "dial tcp 10.43.0.9:5432: connect: connection refused";
        for (log, expected) in [
            (format!("{refused}\nretrying\n{refused}\nretrying\n"), Some(refused)),
            (format!("{refused}\n"), None),
            (format!("{refused}\n{refused}\nconnected\nGET / 200\n"), None),
            (format!("GET /a\nGET /b\nGET /c\n{refused}\n{refused}\n"), None),
            (format!("level=info line={refused}\n").repeat(3), None),
            ("1 error: no login\n2 error: no login\n3 error: no login\n".to_owned(), Some("3 error: no login")),
            ("error: no page a\nerror: no page b\nerror: no page c\n".to_owned(), None),
            ("http: TLS handshake error from 10.42.0.1:4711: EOF\n".repeat(3), None),
            ("I0101 sync.go:9] cannot improve it\n".repeat(3), None),
            (
                "{\n  \"a\": 1,\n  x is forbidden: User u\n  \"b\": 2,\n  \"c\": 3\n}\n".repeat(2),
                Some("x is forbidden: User u"),
            ),
            ("Update check failed: lookup example.com: no such host\n".repeat(3), None),
            ("WARN com.zaxxer.Pool: connection refused\n".repeat(3), Some("WARN com.zaxxer.Pool: connection refused")),
            ("[INFO] Booting worker\n[ERROR] Out of memory?\n".repeat(2), Some("[ERROR] Out of memory?")),
            ("sent=4 errors=0\n".repeat(3), None),
            ("i/o timeout\ni/o timeout\n".to_owned(), None),
        ] {
            assert_eq!(repeated(&log).as_deref(), expected, "{log}");
        }
    }
}
