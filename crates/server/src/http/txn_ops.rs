//! Counts the operations of a transaction in JSON without decoding it. An operation of three bytes takes hundreds in
//! memory, so a document with too many is refused before it is decoded.

use std::borrow::Cow;
use std::fmt;

use rpc::api::errors;
use rpc::api::status::Status;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// Refuses a transaction with more than `ops_max` operations in a list, or more than `ops_max` empty ones in all of its
/// lists. Other errors are left to the decoder, so that the response reports the first one.
pub(super) fn check(json: &[u8], ops_max: usize) -> Result<(), Status> {
    let mut found = Found::default();
    let mut input = serde_json::Deserializer::from_slice(json);
    drop(Scan { part: Part::Txn, ops_max, found: &mut found }.deserialize(&mut input));
    match found {
        Found { too_many: true, .. } => Err(errors::TOO_MANY_OPS),
        Found { empty, .. } if empty > ops_max => Err(errors::KEY_NOT_FOUND),
        Found { .. } => Ok(()),
    }
}

#[derive(Debug, Default)]
struct Found {
    too_many: bool,
    empty: usize,
}

#[derive(Debug, Clone, Copy)]
enum Part {
    Txn,
    Compares,
    Ops,
    Op,
}

/// Skips one value.
struct Scan<'a> {
    part: Part,
    ops_max: usize,
    found: &'a mut Found,
}

impl Scan<'_> {
    fn of(&mut self, part: Part) -> Scan<'_> {
        Scan { part, ops_max: self.ops_max, found: self.found }
    }
}

impl<'de> DeserializeSeed<'de> for Scan<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Scan<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.part)
    }

    /// `null` stands for an absent value.
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let mut has_content = false;
        while let Some(key) = map.next_key::<Cow<'_, str>>()? {
            let part = match (self.part, &*key) {
                (Part::Txn, "compare") => Some(Part::Compares),
                (Part::Txn, "success" | "failure") => Some(Part::Ops),
                (Part::Op, "requestTxn" | "request_txn") => Some(Part::Txn),
                _ => None,
            };
            has_content |= key.starts_with("request");
            match part {
                Some(part) => map.next_value_seed(self.of(part))?,
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        self.found.empty += usize::from(matches!(self.part, Part::Op) && !has_content);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut seq: A) -> Result<(), A::Error> {
        let mut count = 0;
        loop {
            let element = match self.part {
                Part::Ops => seq.next_element_seed(self.of(Part::Op))?,
                Part::Txn | Part::Compares | Part::Op => {
                    seq.next_element::<IgnoredAny>()?.map(drop)
                }
            };
            if element.is_none() {
                return Ok(());
            }
            count += 1;
            if count > self.ops_max {
                self.found.too_many = true;
                return Err(A::Error::custom("too many operations"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_counted_in_every_list() {
        let list = |count: usize| vec![r#"{"requestPut":{"key":"YQ=="}}"#; count].join(",");
        let txn = |field: &str, count| format!(r#"{{"x":[1],"{field}":[{}]}}"#, list(count));
        for field in ["compare", "success", "failure"] {
            assert_eq!(check(txn(field, 3).as_bytes(), 3), Ok(()));
            assert_eq!(check(txn(field, 4).as_bytes(), 3), Err(errors::TOO_MANY_OPS));
        }
        for name in ["requestTxn", "request_txn"] {
            let nested =
                format!(r#"{{"compare":null,"failure":[{{"{name}":{}}}]}}"#, txn("success", 4));
            assert_eq!(check(nested.as_bytes(), 3), Err(errors::TOO_MANY_OPS));
        }
    }

    #[test]
    fn many_empty_operations_are_refused_and_malformed_documents_are_left_to_the_decoder() {
        assert_eq!(check(br#"{"success":[{},{}]}"#, 2), Ok(()));
        assert_eq!(check(br#"{"success":[{},{}],"failure":[{}]}"#, 2), Err(errors::KEY_NOT_FOUND));
        assert_eq!(check(br#"{"success":[{},{},{}]}"#, 2), Err(errors::TOO_MANY_OPS));
        for malformed in ["", "{", "[]", "7", r#"{"success":7}"#, r#"{"success":[7]}"#] {
            assert_eq!(check(malformed.as_bytes(), 2), Ok(()), "{malformed}");
        }
    }
}
