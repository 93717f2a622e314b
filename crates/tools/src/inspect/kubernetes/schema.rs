//! The names and types of the fields of Kubernetes' built-in objects, from `fields.txt`, whose head has its format.

use std::collections::HashMap;
use std::sync::LazyLock;

/// By API version and name, such as `apps/v1/Deployment`.
static MESSAGES: LazyLock<HashMap<&str, Message>> = LazyLock::new(|| {
    let lines = include_str!("fields.txt").lines().filter(|line| !line.starts_with('#'));
    let entry = |line: &'static str| {
        let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
        Some((name, Message { version: name.rsplit_once('/')?.0, fields }))
    };
    lines.filter_map(entry).collect()
});

/// A type of message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Message {
    version: &'static str,
    fields: &'static str,
}

/// A field of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Declared {
    /// Empty if its fields appear as those of its parent.
    pub(super) name: &'static str,
    /// Kubernetes also writes most fields that are not set.
    pub(super) shows_zero: bool,
    pub(super) shape: Shape,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Single,
    List,
    Map,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Bool,
    /// A number, text or bytes.
    Plain,
    Time,
    /// A number or a text, such as a port.
    Either,
    /// A message with one text, such as a quantity.
    Wrapper,
    Message(Message),
    /// The type has to be guessed.
    Unknown,
}

impl Message {
    pub(super) const UNKNOWN: Self = Self { version: "", fields: "" };
    /// What every object has.
    pub(super) const OBJECT: Self =
        Self { version: "meta.k8s.io/v1", fields: "1=metadata:ObjectMeta" };

    pub(super) fn find(version: &str, name: &str) -> Option<Self> {
        MESSAGES.get(format!("{version}/{name}").as_str()).copied()
    }

    pub(super) fn field(self, number: u64) -> Option<Declared> {
        let prefix = format!("{number}=");
        let field = self.fields.split(' ').find_map(|field| field.strip_prefix(&prefix))?;
        let (name, kind) = field.split_once(':')?;
        let (shape, kind) = match kind.split_at_checked(2) {
            Some(("[]", kind)) => (Shape::List, kind),
            Some(("{}", kind)) => (Shape::Map, kind),
            _ => (Shape::Single, kind),
        };
        let kind = match kind {
            "bool" => Kind::Bool,
            "number" | "string" | "bytes" => Kind::Plain,
            "time" => Kind::Time,
            "either" => Kind::Either,
            "wrapper" => Kind::Wrapper,
            _ => {
                let (version, name) = kind.rsplit_once('/').unwrap_or((self.version, kind));
                Self::find(version, name).map_or(Kind::Unknown, Kind::Message)
            }
        };
        Some(Declared {
            name: name.trim_end_matches('!'),
            shows_zero: name.ends_with('!'),
            shape,
            kind,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_has_a_known_type() {
        for (name, message) in &*MESSAGES {
            for field in message.fields.split_whitespace() {
                let number = field.split_once('=').unwrap().0.parse().unwrap();
                assert!(
                    !matches!(message.field(number).unwrap().kind, Kind::Unknown),
                    "{name} {field}"
                );
            }
        }
        assert!(MESSAGES.len() > 1000);
    }
}
