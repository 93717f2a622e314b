//! A YAML or JSON document as it was written: with keys that occur twice, and with merge keys.

use std::fmt;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};

const MERGE: &str = "<<";
/// A configuration takes a few kilobytes.
const EXPANDED_BYTES_MAX: usize = 64 << 20;

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Node {
    Mapping(#[serde(deserialize_with = "entries")] Vec<(String, Self)>),
    List(Vec<Self>),
    Scalar(Json),
}

impl Node {
    /// Returns what etcd makes of it: entries count in their order, merged ones too, and a later one replaces an earlier.
    pub(super) fn resolved(&self) -> Result<Json, String> {
        let entries = match self {
            Self::Scalar(json) => return Ok(json.clone()),
            Self::List(items) => return items.iter().map(Self::resolved).collect(),
            Self::Mapping(entries) => entries,
        };
        let mut map = Map::new();
        for (key, node) in entries {
            let merged = match node.resolved()? {
                value if key != MERGE => {
                    map.insert(key.clone(), value);
                    continue;
                }
                Json::Array(list) => list,
                single => vec![single],
            };
            // In a list of mappings, the first one prevails.
            for source in merged.into_iter().rev() {
                let Json::Object(source) = source else {
                    return Err(
                        "map merge requires map or sequence of maps as the value".to_owned()
                    );
                };
                map.extend(source);
            }
        }
        Ok(Json::Object(map))
    }

    /// Calls `visit` with the keys and the value of each entry that is no mapping, also of those that are replaced.
    pub(super) fn visit<'a>(&'a self, path: &[&'a str], visit: &mut impl FnMut(&[&str], Json)) {
        match self {
            Self::Mapping(entries) => {
                for (key, node) in entries {
                    // Merged entries are in this mapping. People write a dot between a group and its key.
                    let keys = key.split('.').filter(|_| key != MERGE);
                    node.visit(&path.iter().copied().chain(keys).collect::<Vec<_>>(), visit);
                }
            }
            Self::List(items) if items.iter().any(|item| matches!(item, Self::Mapping(_))) => {
                for item in items {
                    item.visit(path, visit);
                }
            }
            _ => visit(path, self.resolved().unwrap_or_default()),
        }
    }
}

/// Fails if the documents of `text` are too large with their aliases written out. The parser
/// limits only how often aliases are followed, not what they stand for.
pub(super) fn check_size(text: &str) -> Result<(), String> {
    let mut size = Size(0);
    for document in yaml_serde::Deserializer::from_str(text) {
        // Other errors are found again, and may be in a document that does not count.
        if (&mut size).deserialize(document).is_err() {
            break;
        }
    }
    if size.0 > EXPANDED_BYTES_MAX {
        let mebibytes = EXPANDED_BYTES_MAX >> 20;
        return Err(format!(
            "its aliases expand to more than {mebibytes} MiB; write the settings out"
        ));
    }
    Ok(())
}

/// Adds up the memory for the values of a document, and stops beyond the limit.
struct Size(usize);

impl Size {
    fn add<E: de::Error>(&mut self, text_bytes: usize) -> Result<(), E> {
        self.0 += size_of::<Node>() + text_bytes;
        if self.0 > EXPANDED_BYTES_MAX { Err(E::custom("too large")) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Size {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.add(0)?;
        deserializer.deserialize_any(self)
    }
}

/// Implements methods of [`Visitor`] for values that need no further memory.
macro_rules! fixed_size {
    ($($method:ident($($kind:ty)?)),*) => {$(
        fn $method<E: de::Error>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for &mut Size {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    fixed_size!(
        visit_unit(),
        visit_none(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64)
    );

    fn visit_str<E: de::Error>(self, v: &str) -> Result<(), E> {
        self.add(v.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        while seq.next_element_seed(&mut *self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while map.next_key_seed(&mut *self)?.is_some() {
            map.next_value_seed(&mut *self)?;
        }
        Ok(())
    }
}

fn entries<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, Node)>, D::Error> {
    struct Entries;
    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<(String, Node)>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a mapping")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut entries = Vec::new();
            while let Some((key, node)) = map.next_entry::<Json, Node>()? {
                entries.push((key.as_str().map_or_else(|| key.to_string(), str::to_owned), node));
            }
            Ok(entries)
        }
    }
    deserializer.deserialize_map(Entries)
}
