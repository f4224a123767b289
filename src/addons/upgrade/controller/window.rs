//! The times at which a Plan may begin to upgrade a node.

use std::time::Duration;

use jiff::civil::DateTime;

use skiff_object::zone::Zone;
use skiff_object::{Timestamp, Tree, TreePath};

const DAYS: [&str; 7] = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];
const HOUR_SECS: i64 = 3600;
const DAY_SECS: i64 = 24 * HOUR_SECS;

pub struct Window {
    /// Sunday is 0. Empty for all days.
    days: Vec<i8>,
    start_secs: i64,
    end_secs: i64,
    zone: Zone,
}

impl Window {
    pub fn read(tree: &Tree) -> Result<Self, String> {
        let invalid = |field: &str, example: &str| format!("spec.window.{field}: expected a value such as {example}");
        let time = |field: &str, default| match tree.text(field) {
            "" => Ok(default),
            text => time_of_day(text).ok_or_else(|| invalid(field, "22:30 or 10pm")),
        };
        let days: Option<_> = tree.items("days").iter().map(|name| day(name.as_str()?)).collect();
        Ok(Self {
            days: days.ok_or_else(|| invalid("days", "monday"))?,
            start_secs: time("startTime", 0)?,
            end_secs: time("endTime", DAY_SECS)?,
            zone: Zone::named(tree.text("timeZone")).ok_or_else(|| invalid("timeZone", "Europe/Berlin"))?,
        })
    }

    /// `None` if the window is open, else the time until it may be. That ends at the next full hour at the latest, when
    /// the day or the zone's offset may change.
    pub fn closed_for(&self, now: Timestamp) -> Option<Duration> {
        let local: DateTime = self.zone.print(now).trim_end_matches('Z').parse().unwrap_or_default();
        let secs = local.duration_since(local.start_of_day()).as_secs();
        let is_day = self.days.is_empty() || self.days.contains(&local.weekday().to_sunday_zero_offset());
        let is_time = match self.start_secs < self.end_secs {
            true => (self.start_secs..self.end_secs).contains(&secs),
            false => !(self.end_secs..self.start_secs).contains(&secs),
        };
        let wait_secs = (self.start_secs - secs).rem_euclid(DAY_SECS).clamp(1, HOUR_SECS - secs % HOUR_SECS);
        (!(is_day && is_time)).then(|| Duration::from_secs(wait_secs.unsigned_abs()))
    }
}

fn day(text: &str) -> Option<i8> {
    let text = text.to_ascii_lowercase();
    let is_meant =
        |(number, name): &(i8, &str)| text.parse() == Ok(*number) || (text.len() > 1 && name.starts_with(&text));
    (0..).zip(DAYS).find(is_meant).map(|(number, _)| number)
}

/// Seconds since midnight.
fn time_of_day(text: &str) -> Option<i64> {
    let text = text.to_ascii_lowercase();
    let half =
        [("am", 0), ("pm", 12)].into_iter().find_map(|(suffix, hours)| Some((text.strip_suffix(suffix)?, hours)));
    let mut parts = half.map_or(text.as_str(), |(digits, _)| digits).trim().splitn(3, ':');
    let mut next =
        |max: i64| parts.next().unwrap_or("0").parse::<i64>().ok().filter(|number| (0..=max).contains(number));
    let hour = match half {
        Some((_, hours)) => next(12)? % 12 + hours,
        None => next(23)?,
    };
    Some(hour * HOUR_SECS + next(59)? * 60 + next(59)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::tree::json;

    #[test]
    fn a_window_is_in_local_time_and_may_span_midnight() {
        let window = json!({"days": ["Fri", "6"], "startTime": "10:30PM", "endTime": "2", "timeZone": "Europe/Berlin"});
        let window = Window::read(&window).unwrap();
        for (utc, minutes) in [
            ("07-03T20:20", Some(10)),
            ("07-03T20:30", None),
            ("07-03T23:59", None),
            ("07-04T00:00", Some(60)),
            ("07-04T22:15", Some(45)),
            ("01-02T20:30", Some(30)),
        ] {
            let closed = window.closed_for(Timestamp::parse(&format!("2026-{utc}:00Z")).unwrap());
            assert_eq!(closed.map(|wait| wait.as_secs() / 60), minutes, "{utc}");
        }
        assert_eq!(["12am", "24:00", "13pm", "1:2:3:4"].map(time_of_day), [Some(0), None, None, None]);
    }
}
