//! A YAML or JSON document as it was written: with keys that occur twice, and with merge keys.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};

const MERGE: &str = "<<";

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
