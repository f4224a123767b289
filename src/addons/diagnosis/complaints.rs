//! Whether the log of a ready container suggests that it cannot do its work. This is a guess, so it only gives a hint.

use crate::output::{self, has_any};

const REPEATS_MIN: usize = 2;
/// The kernel and common libraries say this of faults that do not pass by themselves.
const REFUSALS: [&str; 8] = [
    "is forbidden: user",
    "certificate signed by unknown authority",
    "certificate verify failed",
    "connection refused",
    "econnrefused",
    "no space left on device",
    "permission denied",
    "read-only file system",
];

/// The last complaint, if at least half of the `recent` lines are complaints and the log has not gone on since.
pub fn repeated(recent: &str) -> Option<String> {
    // A message may go on in indented lines, as a stack or an answer in JSON does.
    let continues = |line: &str| line.starts_with([' ', '\t']) || line.trim_end().len() <= 1;
    let lines: Vec<&str> =
        recent.lines().filter(|line| !continues(line) || is_complaint(line)).map(str::trim).collect();

    // A line such as "retrying in 5 s" may follow it.
    let last = lines.iter().rev().take(2).find(|line| is_complaint(line))?;
    let count = lines.iter().filter(|line| is_complaint(line)).count();
    (count >= REPEATS_MIN && 2 * count >= lines.len()).then(|| output::quoted(last))
}

fn is_complaint(line: &str) -> bool {
    has_any(line, &REFUSALS) || output::has_unresolved_name(line) || output::has_refused_login(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_mostly_complains_and_still_does_counts() {
        let refused = "geofence: dial tcp 10.43.0.9:5432: connect: connection refused";
        for (log, expected) in [
            (format!("{refused}\nretrying\n{refused}\nretrying\n"), Some(refused)),
            (format!("{refused}\n"), None),
            (format!("{refused}\n{refused}\nconnected\nGET / 200\n"), None),
            (format!("GET /a\nGET /b\nGET /c\n{refused}\n{refused}\n"), None),
            ("FATAL:  database \"app\" does not exist\n".repeat(3), None),
            ("http: TLS handshake error from 10.42.0.1:4711: EOF\n".repeat(3), None),
            (
                "{\n  \"a\": 1,\n  x is forbidden: User u\n  \"b\": 2,\n  \"c\": 3\n}\n".repeat(2),
                Some("x is forbidden: User u"),
            ),
            ("i/o timeout\ni/o timeout\n".to_owned(), None),
        ] {
            assert_eq!(repeated(&log).as_deref(), expected, "{log}");
        }
    }
}
