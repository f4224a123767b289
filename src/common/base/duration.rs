//! Durations as text, in Go's notation: `1h30m`, `-1.5s`.

use std::time::Duration;

/// The cases that Go's messages tell apart.
#[derive(Debug, PartialEq, Eq)]
pub enum ParseError<'t> {
    Invalid,
    MissingUnit,
    UnknownUnit(&'t str),
}

/// Reads a flag or a setting in a file. Besides Go's notation it takes `1h 30m`, `2 hours` and `PT2H`.
pub fn parse_setting(text: &str) -> Option<Duration> {
    let signed = text.parse().or_else(|_| parse_nanos(text).map(jiff::SignedDuration::from_nanos));
    signed.ok()?.try_into().ok()
}

/// Accepts only what Go does, as the API must: clients could not decode anything else.
pub fn parse_nanos(text: &str) -> Result<i64, ParseError<'_>> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }

    let mut total = 0i128;
    loop {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(ParseError::Invalid);
        }
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| ParseError::Invalid)? };

        rest = after.trim_start_matches(|c: char| !c.is_ascii_digit() && c != '.');
        let unit = unit_nanos(&after[..after.len() - rest.len()])?;
        // Further digits are less than a nanosecond.
        let fraction = &fraction[..fraction.len().min(18)];
        let part = fraction.parse().unwrap_or(0.0) * (unit as f64 / 10u64.pow(fraction.len() as u32) as f64);
        total += i128::from(whole) * unit + part as i128;

        let nanos = i64::try_from(if text.starts_with('-') { -total } else { total });
        if rest.is_empty() || nanos.is_err() {
            return nanos.map_err(|_| ParseError::Invalid);
        }
    }
}

/// Whole seconds: `10s`, `1m20s`, `5m0s`.
pub fn show_secs(duration: Duration) -> String {
    show_nanos(duration.as_secs().saturating_mul(1_000_000_000).try_into().unwrap_or(i64::MAX))
}

/// A duration as Go prints it: `1h30m0s`, `1.5s`, `20ms`.
pub fn show_nanos(nanos: i64) -> String {
    let size = nanos.unsigned_abs();
    let sign = if nanos < 0 { "-" } else { "" };
    let fraction = |unit: u64| format!("{}", size as f64 / unit as f64);
    match size {
        0 => "0s".into(),
        1..1_000 => format!("{sign}{size}ns"),
        1_000..1_000_000 => format!("{sign}{}\u{b5}s", fraction(1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", fraction(1_000_000)),
        _ => {
            let (minutes, rest) = (size / 60_000_000_000, size % 60_000_000_000);
            let secs = rest as f64 / 1e9;
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{secs}s"),
                (0, minutes) => format!("{sign}{minutes}m{secs}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{secs}s"),
            }
        }
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn unit_nanos(unit: &str) -> Result<i128, ParseError<'_>> {
    match unit {
        "ns" => Ok(1),
        "us" | "\u{b5}s" | "\u{3bc}s" => Ok(1_000),
        "ms" => Ok(1_000_000),
        "s" => Ok(1_000_000_000),
        "m" => Ok(60_000_000_000),
        "h" => Ok(3_600_000_000_000),
        "" => Err(ParseError::MissingUnit),
        _ => Err(ParseError::UnknownUnit(unit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_nanosecond_survives_a_round_trip() {
        for nanos in [0, 1, 1_001, 1_001_000_000, 4_100_000_000, (1 << 53) + 1, i64::MAX, i64::MIN] {
            assert_eq!(parse_nanos(&show_nanos(nanos)), Ok(nanos));
        }
    }

    #[test]
    fn only_settings_may_leave_the_notation_of_go() {
        for (text, secs) in [("1h 30m", 5400), ("2 hours", 7200), ("PT1M", 60)] {
            assert_eq!(parse_setting(text), Some(Duration::from_secs(secs)));
            assert!(parse_nanos(text).is_err());
        }
        for (text, secs) in [("0", 0), (".5m", 30), ("+3.s", 3), ("1s1m", 61)] {
            assert_eq!(parse_setting(text), Some(Duration::from_secs(secs)));
        }
        for text in ["", "-", ".s", "5", "1d", "1.2.3s", "99999999999999999999h"] {
            assert!(parse_nanos(text).is_err() && parse_setting(text).is_none(), "{text}");
        }
        assert_eq!(parse_setting("-1s"), None);
    }
}
