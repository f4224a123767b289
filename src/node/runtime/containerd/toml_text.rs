//! Writes TOML as containerd 1.6 can read it.
//!
//! Its parser takes no `]` in the header of a table, as in the IPv6 address of a registry. Such a table has to be inline.

use toml::{Table, Value};

pub fn needs_care(config: &str) -> bool {
    config.contains(".\"[")
}

pub fn of(table: &Table) -> String {
    let mut text = String::new();
    write(&mut text, "", table);
    text
}

/// `prefix` is empty, or the header of `table` with a dot at its end.
fn write(text: &mut String, prefix: &str, table: &Table) {
    let mut sections = Vec::new();
    for (key, value) in table {
        let is_bare = !key.is_empty() && key.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        let name = if is_bare { key.clone() } else { serde_json::Value::from(key.as_str()).to_string() };
        match value {
            Value::Table(inner) if !key.contains(']') => sections.push((format!("{prefix}{name}"), inner)),
            _ => *text += &format!("{name} = {value}\n"),
        }
    }
    for (header, inner) in sections {
        *text += &format!("\n[{header}]\n");
        write(text, &format!("{header}."), inner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_header_has_an_address_in_brackets_and_the_content_stays() {
        let config =
            "version = 2\n[a.\"b.c\".\"[fd00::1]:5000\".auth]\nuser = 'x\"'\n[a.\"b.c\".other]\nlist = [{ n = 1 }]\n";
        let table: Table = config.parse().unwrap();
        let text = of(&table);
        assert!(needs_care(config) && !needs_care(&text), "{text}");
        assert_eq!(text.parse::<Table>().unwrap(), table);
    }
}
