//! Limits on the lists of a built-in object, for all encodings.
//!
//! An element of three bytes becomes a struct with defaults, managed fields and errors, which takes a kilobyte.

use super::types::ListKind;

/// Maximum number of elements in all lists of an object together.
const ELEMENTS_MAX: usize = 50_000;
/// Maximum length of a list whose elements have a key: containers, ports, volumes. They are compared with each other.
const KEYED_LEN_MAX: usize = 10_000;

#[derive(Debug, thiserror::Error)]
pub enum TooManyElements {
    #[error("the lists of an object may have at most {ELEMENTS_MAX} elements in total")]
    InObject,
    #[error("a list of named elements may have at most {KEYED_LEN_MAX}")]
    InList,
}

/// The number of list elements that were decoded.
#[derive(Default)]
pub struct ElementCount(usize);

impl ElementCount {
    /// Counts an element before it is added to a list that has `len`.
    pub fn add(&mut self, kind: &ListKind, len: usize) -> Result<(), TooManyElements> {
        self.0 += 1;
        if self.0 > ELEMENTS_MAX {
            Err(TooManyElements::InObject)
        } else if len >= KEYED_LEN_MAX && !matches!(kind, ListKind::Atomic) {
            Err(TooManyElements::InList)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::codec::protobuf::{self, Envelope};
    use crate::schema::{builtin, decode};
    use crate::tree::{Tree, json};

    #[test]
    fn long_lists_are_refused_in_json_and_protobuf() {
        let schema = builtin().kind("v1", "Pod").unwrap();
        let check = |spec: Tree, expected: Option<&str>| {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": spec});
            let from_json = decode(pod.to_string().as_bytes(), schema).err();
            let from_protobuf = Envelope::open(&protobuf::encode(&pod, schema)).unwrap().decode(schema).err();
            assert_eq!(from_json, from_protobuf);
            assert_eq!(from_json.map(|error| error.to_string()).as_deref(), expected);
        };

        check(json!({"containers": [{"args": vec!["a"; 49_999]}]}), None);
        let too_many = "the lists of an object may have at most 50000 elements in total";
        check(json!({"containers": [{"args": vec!["a"; 50_000]}]}), Some(too_many));
        let too_long = "a list of named elements may have at most 10000";
        check(json!({"containers": vec![json!({"name": "c"}); 10_001]}), Some(too_long));
    }
}
