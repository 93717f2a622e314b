//! The values from all sources by flag name, with defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use proto::url::Url;
use text::go_duration::GoDuration;

use super::features::FeatureGates;
use super::flag::{Flag, Kind, Value};
use super::table;

/// Defines a function for each type, which returns the value of a flag of that type.
macro_rules! getters {
    ($($getter:ident: $variant:ident($type:ty);)+) => {$(
        pub(super) fn $getter(&self, name: &str) -> $type {
            match self.value(name) {
                Value::$variant(value) => value,
                other => panic!("flag {name} has a type that its reader does not expect: {other:?}"),
            }
        }
    )+};
}

/// Values by flag name. An unknown name, or a getter of the wrong type, is a bug. A test reads all defaults.
#[derive(Debug, Clone, Default)]
pub(super) struct Values {
    by_name: BTreeMap<&'static str, Value>,
    given: BTreeSet<&'static str>,
    /// Those of `given` that a configuration file has set.
    filed: BTreeSet<&'static str>,
}

impl Values {
    /// Parses and sets one value.
    pub(super) fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), String> {
        let parsed = flag.kind.parse(text, self.by_name.get(flag.name));
        let with_advice =
            |error: String| error + flag.advice(text, false).unwrap_or_default().as_str();
        if let Some(value) = parsed.map_err(with_advice)? {
            self.by_name.insert(flag.name, value);
        }
        self.given.insert(flag.name);
        Ok(())
    }

    /// Sets a value that was not parsed from text.
    pub(super) fn put(&mut self, name: &'static str, value: Value) {
        self.by_name.insert(name, value);
    }

    /// Marks a flag as set without changing its value.
    pub(super) fn mark(&mut self, name: &'static str) {
        self.given.insert(name);
    }

    /// Returns whether `name` was set.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.given.contains(name)
    }

    /// Notes that the values so far are those of a configuration file.
    pub(super) fn end_file(&mut self) {
        self.filed.clone_from(&self.given);
    }

    pub(super) fn is_from_file(&self, name: &str) -> bool {
        self.filed.contains(name)
    }

    /// Returns whether `name` has its default, set or not.
    pub(super) fn is_default(&self, name: &str) -> bool {
        let value = self.value(name);
        // Files write an empty text where they mean the default.
        value == Self::default().value(name)
            || value == Value::Text(String::new())
            || matches!(&value, Value::Words(words) if words.iter().all(String::is_empty))
    }

    pub(super) fn value(&self, name: &str) -> Value {
        if let Some(value) = self.by_name.get(name) {
            return value.clone();
        }
        let flag = table::find(name)
            .or_else(|| table::FILE_ONLY.iter().find(|flag| flag.name == name))
            .expect("values are read by names of the table");
        default_of(flag)
    }

    getters! {
        text: Text(String);
        bool: Bool(bool);
        unsigned: Unsigned(u64);
        signed: Signed(i64);
        duration: Duration(GoDuration);
        urls: Urls(Vec<Url>);
        words: Words(Vec<String>);
        gates: Gates(FeatureGates);
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from)
    }

    /// Returns an unsigned number as a count of objects in memory.
    pub(super) fn count(&self, name: &str) -> usize {
        usize::try_from(self.unsigned(name)).unwrap_or(usize::MAX)
    }
}

/// Returns the default value of a flag.
pub(super) fn default_of(flag: &Flag) -> Value {
    match flag.kind {
        Kind::Urls if flag.default.is_empty() => Value::Urls(Vec::new()),
        Kind::Words | Kind::RepeatedWords | Kind::UniqueWords | Kind::Origins
            if flag.default.is_empty() =>
        {
            Value::Words(Vec::new())
        }
        _ => flag
            .kind
            .parse(flag.default, None)
            .ok()
            .flatten()
            .expect("the defaults of the table are values of their types"),
    }
}
