//! Recognizes a file that an interrupted copy has cut off. Pure.
//!
//! Few manifests have YAML's end mark, so most of a file is a valid manifest too. The evidence of a cut is that the file
//! has lost its end, and ends within a line, within an object or with a whole block. A file that has just lost its last
//! objects is what an ordinary edit leaves.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skiff_base::text;
use skiff_object::{Tree, TreePath};

/// Buffers of scp, cp and NFS are multiples of a page, and a power cut leaves whole pages.
const PAGE_BYTES: usize = 4096;

/// Describes where and how a file ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ending {
    bytes: usize,
    last: Last,
    /// The objects are in file order.
    objects: Vec<Outline>,
    /// Each document has one byte of a digest for each of its whole lines.
    documents: Vec<Vec<u8>>,
}

/// An ending, with the file that had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    pub ending: Ending,
    pub file: FileId,
}

/// Tells a file that was overwritten from a new one with the same name. File systems use an inode's number again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileId {
    pub inode: u64,
    pub created_at: Option<(i64, u32)>,
}

/// Recognizes an object and its changes, but reveals nothing of a Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outline {
    name: u32,
    digest: u32,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Last {
    /// The last line is `...`, with which the user confirms the end.
    Mark,
    /// The file is one JSON document.
    Json,
    /// The documents are in braces, so a document that is cut does not parse.
    ClosingBrace,
    LineBreak,
    Other,
}

/// Where a file has lost all that followed in its last whole version.
#[derive(Clone, Copy)]
enum Cut {
    WithinObject,
    BetweenObjects,
}

/// What the ending of a file says, compared to that of its last whole version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wholeness {
    Whole,
    /// An edit may well have had this result, so the file is applied, and only its deletions wait.
    Doubtful,
    /// The last object is probably incomplete, so the file is not applied.
    CutOff,
}

impl Ending {
    /// `objects` are those of `bytes`, in file order.
    pub fn of(bytes: &[u8], objects: &[Tree]) -> Self {
        let text = text::to_utf8(bytes);
        let last = match text.trim_ascii() {
            trimmed if trimmed.ends_with(b"\n...") => Last::Mark,
            json @ [b'{', .., b'}'] if serde_json::from_slice::<IgnoredAny>(json).is_ok() => Last::Json,
            [b'{', .., b'}'] => Last::ClosingBrace,
            _ if text.ends_with(b"\n") => Last::LineBreak,
            _ => Last::Other,
        };

        let lines: Vec<&[u8]> =
            text.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")).collect();
        let digests = |document: &[&[u8]]| document.iter().map(|line| Sha256::digest(line)[0]).collect();
        let documents = lines.split(|line| line.starts_with(b"---")).map(digests).collect();
        Self { bytes: bytes.len(), last, objects: objects.iter().map(Outline::of).collect(), documents }
    }

    /// Whether the last document is, line for line, the beginning of one of `before`.
    fn ends_with_part_of(&self, before: &Self) -> bool {
        let last = self.documents.last().filter(|last| !last.is_empty());
        last.is_some_and(|last| before.documents.iter().any(|former| former.starts_with(last)))
    }

    /// Finds no cut if the last object is new, or has changed without becoming shorter: somebody has edited it then.
    fn cut_of(&self, before: &Self) -> Option<Cut> {
        let Some(last) = self.objects.last() else {
            return (!before.objects.is_empty()).then_some(Cut::BetweenObjects);
        };
        let at = before.objects.iter().rposition(|object| object.name == last.name)?;
        let former = before.objects[at];
        let followers = &before.objects[at + 1..];

        let names: BTreeSet<u32> = self.objects.iter().map(|object| object.name).collect();
        if followers.is_empty() || followers.iter().any(|object| names.contains(&object.name)) {
            return None;
        }
        if *last == former {
            return Some(Cut::BetweenObjects);
        }
        let is_closed = matches!(self.last, Last::Json | Last::ClosingBrace);
        (last.bytes < former.bytes && !is_closed).then_some(Cut::WithinObject)
    }
}

impl Version {
    /// `before` is the last whole version, or `None` for the first copy of a file.
    pub(crate) fn compare(&self, before: Option<&Self>) -> Wholeness {
        let now = &self.ending;
        let has_new_length = before.is_none_or(|before| before.ending.bytes != now.bytes);
        let ends_with_block = has_new_length && now.bytes.is_multiple_of(PAGE_BYTES);
        if ends_with_block && now.last == Last::Other {
            return Wholeness::CutOff;
        }

        let Some(Self { ending: before, file }) = before else { return Wholeness::Whole };
        if now.last == Last::Mark || (now.last == Last::Json && before.last == Last::Json) {
            return Wholeness::Whole;
        }

        let is_shorter = now.bytes < before.bytes;
        let has_lost_line_break = now.last == Last::Other && before.last != Last::Other;
        // rsync, Git and most editors write a new file, and give it the name when it is complete.
        let is_overwritten = *file == self.file;
        let ends_abruptly = ends_with_block || has_lost_line_break;

        match now.cut_of(before) {
            Some(Cut::WithinObject) if ends_abruptly || (is_overwritten && now.ends_with_part_of(before)) => {
                Wholeness::CutOff
            }
            Some(Cut::BetweenObjects) if ends_abruptly => Wholeness::Doubtful,
            _ if ends_with_block || (has_lost_line_break && is_shorter) => Wholeness::Doubtful,
            _ => Wholeness::Whole,
        }
    }
}

impl Outline {
    /// The name has no namespace, since a cut may fall before that line.
    fn of(object: &Tree) -> Self {
        let name = format!("{}/{}", object.text("kind"), object.text("metadata.name"));
        let text = object.to_string();
        Self { name: short_digest(&name), digest: short_digest(&text), bytes: text.len() }
    }
}

fn short_digest(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]])
}

#[cfg(test)]
mod tests {
    use super::super::manifest::Content;
    use super::Wholeness::{CutOff, Doubtful, Whole};
    use super::*;

    fn version(text: &str, inode: u64) -> Option<Version> {
        let Content::Valid { ending, .. } = Content::of(text.as_bytes()) else { return None };
        Some(Version { ending, file: FileId { inode, created_at: None } })
    }

    /// Returns the verdicts for a file that was overwritten, and for one that was renamed into place.
    fn compare(text: &str, before: &str) -> [Wholeness; 2] {
        [1, 2].map(|inode| version(text, inode).unwrap().compare(version(before, 1).as_ref()))
    }

    fn map(name: &str, value: &str) -> String {
        format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  v: {value}\n  w: x\n")
    }

    #[test]
    fn no_cut_within_a_line_or_an_object_is_taken_for_whole_even_if_the_beginning_is_new() {
        let before = format!("# maps\n{}{}{}", map("a", "old"), map("b", "old"), map("c", "old"));
        let copied = before.replacen("# maps", "# new maps", 1);
        let before = version(&before, 1);

        let is_between_objects = |text: &str| ["maps\n", "w: x\n", "---\n"].iter().any(|end| text.ends_with(end));
        for length in (1..copied.rfind("name: c").unwrap()).filter(|length| !is_between_objects(&copied[..*length])) {
            let verdict = version(&copied[..length], 1).map(|cut| cut.compare(before.as_ref()));
            assert_ne!(verdict, Some(Whole), "{}", &copied[..length]);
        }
    }

    #[test]
    fn a_lost_end_counts_only_in_a_file_that_was_overwritten_or_ends_within_a_line() {
        let first = map("a", "1");
        let before = first.clone() + &map("b", "1");
        assert_eq!(compare(first.trim_end(), &before), [Doubtful, Doubtful]);
        assert_eq!(compare(first.trim_end_matches("  w: x\n"), &before), [CutOff, Whole]);
        assert_eq!(compare(first.trim_end_matches("\n  w: x\n"), &before), [CutOff, CutOff]);
    }

    #[test]
    fn edits_and_end_marks_are_whole() {
        let before = map("a", "1") + &map("b", "1");
        let commented = map("a", "1") + &map("b", "1").replace('\n', "\n# ") + "\n";
        let shortened = before.trim_end_matches("  w: x\n").to_owned();
        let reordered = map("b", "1") + &map("a", "1");
        let without_last = ["", "---\n", "...\n"].map(|end| map("a", "1") + end);
        let without_last_and_a_field = ["", "---\n"].map(|end| map("a", "1").replace("  v: 1\n", "") + end);
        let others = [map("a", "2"), map("b", "1"), map("c", "1"), commented, shortened, reordered];
        for text in without_last.into_iter().chain(without_last_and_a_field).chain(others) {
            assert_eq!(compare(&text, &before), [Whole, Whole], "{text}");
        }

        let item = |name: &str| format!(r#"{{"metadata": {{"name": "{name}"}}}}"#);
        let list = |items: &str| format!(r#"{{"apiVersion": "v1", "kind": "ConfigMapList", "items": [{items}]}}"#);
        assert_eq!(compare(&list(&item("a")), &list(&[item("a"), item("b")].join(","))), [Whole, Whole]);
    }

    #[test]
    fn a_first_copy_is_cut_off_if_it_ends_with_a_block_within_a_line() {
        let long = map("a", &"x".repeat(PAGE_BYTES));
        let first = |text: &str| version(text, 1).unwrap().compare(None);
        assert_eq!(first(&long[..PAGE_BYTES]), CutOff);
        assert_eq!(first(&long[..PAGE_BYTES - 1]), Whole);
        assert_eq!(first(&format!("{}\n", &long[..PAGE_BYTES - 1])), Whole);
    }
}
