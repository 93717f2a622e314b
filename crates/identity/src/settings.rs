//! The settings that a start depends on.

/// The settings of a member that has no node yet.
#[derive(Debug, Default, Clone)]
pub struct Settings {
    /// `--name`.
    pub name: String,
    /// The peer URLs under which the member may be listed.
    pub urls: Vec<String>,
    /// The peer URLs of each member in `--initial-cluster`.
    pub initial: Vec<Vec<String>>,
    /// `--initial-cluster-token`.
    pub token: String,
    /// The IDs that a bootstrap would give the member; 0 if the settings allow none.
    pub derived: Identity,
    /// `--initial-cluster-state` and `--restore-from-backup`.
    pub first_start: FirstStart,
    /// `--auto-repair`.
    pub mode: AutoRepair,
    /// `--replica`.
    pub is_replica: bool,
}

/// What a member repairs by itself (`--auto-repair`).
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AutoRepair {
    /// Nothing.
    #[default]
    Off,
    /// Its database.
    Data,
    /// Also its log, by taking a new id.
    Full,
}

/// How a member with an empty directory may begin, if no other member knows it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum FirstStart {
    /// It forms the cluster of `--initial-cluster`.
    #[default]
    Forms,
    /// The same with the data of a backup, on which the ids depend.
    Restores,
    /// It never forms a cluster.
    Joins,
}

/// The ids of a member and its cluster, which never change.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Identity {
    /// The member's id.
    pub member: u64,
    /// The cluster's id.
    pub cluster: u64,
}
