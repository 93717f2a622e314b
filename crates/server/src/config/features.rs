//! Feature gates: named switches for features that are not final yet, or are being removed.

use std::collections::BTreeMap;
use std::fmt;

/// The maturity of a gate's feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Off by default.
    Alpha,
    /// On by default.
    Beta,
}

impl Stage {
    /// etcd's name of the stage.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// Declares the gates, sorted by name: `Name = Stage, whether it is on by default, "help";`.
macro_rules! features {
    ($($name:ident = $stage:ident, $default:literal, $help:literal;)+) => {
        /// A gate.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $(#[doc = $help] $name,)+
        }

        impl Feature {
            /// All gates, by name.
            pub const ALL: [Self; [$(Self::$name),+].len()] = [$(Self::$name),+];

            /// Its name.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }

            /// Its stage.
            pub const fn stage(self) -> Stage {
                match self { $(Self::$name => Stage::$stage,)+ }
            }

            /// Whether it is on by default.
            pub const fn default(self) -> bool {
                match self { $(Self::$name => $default,)+ }
            }

            /// Its text for `--help`.
            pub const fn help(self) -> &'static str {
                match self { $(Self::$name => $help,)+ }
            }
        }
    };
}

features! {
    AllAlpha = Alpha, false, "Sets all alpha gates that are not set by name.";
    AllBeta = Beta, false, "Sets all beta gates that are not set by name.";
    CompactHashCheck = Alpha, false,
        "The leader compares the members' hashes after compactions, and raises the alarm CORRUPT \
         if they differ. Each compaction then reads the whole store. Set it on all members, or on \
         none: members compare their keys after each start anyway.";
    FastLeaseKeepAlive = Beta, true, "Lease renewals do not wait for the applied index.";
    InitialCorruptCheck = Alpha, false,
        "A member does not start if any peer has other data. Not needed: members compare their keys \
         after each start anyway.";
    LeaseCheckpoint = Alpha, false,
        "The leader replicates remaining TTLs, so that an election does not renew long leases.";
    LeaseCheckpointPersist = Alpha, false, "No effect: checkpoints are always stored.";
    // etcd has this gate from 3.8 on.
    NonBlockingDefrag = Alpha, false, "No effect: a defragmentation never blocks requests.";
    PriorityRequest = Alpha, false, "No effect: revocations of leases always have priority.";
    SetMemberLocalAddr = Alpha, false,
        "A member connects to its peers from its advertised address.";
    StopGRPCServiceOnDefrag = Alpha, false,
        "gRPC health checks report `NOT_SERVING` during a defragmentation. Requests are still \
         served.";
    TxnModeWriteWithSharedBuffer = Beta, true, "No effect: transactions copy no buffer.";
}

impl Feature {
    /// Returns why the gate changes nothing here, if it does not.
    pub fn no_effect(self) -> Option<&'static str> {
        self.help().strip_prefix("No effect: ")
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|feature| feature.name() == name)
    }
}

/// The gates that were set explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeatureGates {
    set: BTreeMap<Feature, bool>,
}

impl FeatureGates {
    /// Parses and sets `Gate=true,Other=false`. Gates that were set before stay set.
    pub fn apply(&mut self, text: &str) -> Result<(), String> {
        let mut wanted = BTreeMap::new();
        for piece in text.split(',').filter(|piece| !piece.is_empty()) {
            let Some((name, value)) = piece.split_once('=') else {
                return Err(format!("missing bool value for {}", piece.trim()));
            };
            let (name, value) = (name.trim(), value.trim());
            let on = text::go_values::parse_bool(value).ok_or_else(|| {
                format!(
                    "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
                )
            })?;
            wanted.insert(name, on);
        }
        let mut groups = Vec::new();
        for (name, on) in wanted {
            let feature =
                Feature::named(name).ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
            self.set.insert(feature, on);
            if matches!(feature, Feature::AllAlpha | Feature::AllBeta) {
                groups.push((feature.stage(), on));
            }
        }
        // Groups are applied last, to gates that were not set by name.
        for (stage, on) in groups {
            for feature in Feature::ALL.into_iter().filter(|feature| feature.stage() == stage) {
                self.set.entry(feature).or_insert(on);
            }
        }
        Ok(())
    }

    /// Sets a gate that was not set before. Returns whether it was not.
    pub fn set_unless_given(&mut self, feature: Feature, on: bool) -> bool {
        let is_free = !self.set.contains_key(&feature);
        self.set.entry(feature).or_insert(on);
        is_free
    }

    /// Returns the gates that differ from their defaults.
    pub fn changed(&self) -> impl Iterator<Item = Feature> {
        self.set.iter().filter(|(gate, on)| Feature::default(**gate) != **on).map(|(gate, _)| *gate)
    }

    /// Whether `feature` is on.
    pub fn is_enabled(&self, feature: Feature) -> bool {
        self.set.get(&feature).copied().unwrap_or_else(|| feature.default())
    }
}

/// The gates that were set, as `name=bool,…` by name.
impl fmt::Display for FeatureGates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (feature, on)) in self.set.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            write!(f, "{comma}{}={on}", feature.name())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_gates_win_over_groups() {
        let mut gates = FeatureGates::default();
        gates.apply("AllAlpha=true,CompactHashCheck=false").expect("known gates");
        assert!(gates.is_enabled(Feature::InitialCorruptCheck));
        assert!(!gates.is_enabled(Feature::CompactHashCheck));
        assert!(gates.is_enabled(Feature::FastLeaseKeepAlive), "a default");
        gates.apply("FastLeaseKeepAlive=F").expect("a known gate");
        assert!(!gates.is_enabled(Feature::FastLeaseKeepAlive));
        assert!(gates.is_enabled(Feature::PriorityRequest), "set before");
    }

    #[test]
    fn gates_print_what_was_set() {
        let mut gates = FeatureGates::default();
        assert_eq!(gates.to_string(), "");
        gates.apply("PriorityRequest=1, CompactHashCheck=false,").expect("known gates");
        assert_eq!(gates.to_string(), "CompactHashCheck=false,PriorityRequest=true");
    }
}
