//! The pages of the manual that say how to repair what a rule has found.

use std::fmt;

use serde::Serialize;

/// The path of a runbook in the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Runbook(&'static str);

// The test below finds the paths in this file's text, so each is one literal.
impl Runbook {
    pub(super) const AUDIT_FAILURES: Self = Self("docs/runbooks/audit-failures.md");
    pub(super) const BACKUP_FAILURES: Self = Self("docs/runbooks/backup-failures.md");
    pub(super) const CORRUPT: Self = Self("docs/runbooks/corrupt.md");
    pub(super) const DAMAGED_DATA: Self = Self("docs/runbooks/damaged-data.md");
    pub(super) const EXPIRED_CERTIFICATE: Self = Self("docs/runbooks/expired-certificate.md");
    pub(super) const FULL_DISK: Self = Self("docs/runbooks/full-disk.md");
    pub(super) const FULL_PREFIX: Self = Self("docs/runbooks/full-prefix.md");
    pub(super) const LEADER_CHANGES: Self = Self("docs/runbooks/leader-changes.md");
    pub(super) const LOST_DISK: Self = Self("docs/runbooks/lost-disk.md");
    pub(super) const LOST_REGION: Self = Self("docs/runbooks/lost-region.md");
    pub(super) const MEMBER_DOWN: Self = Self("docs/runbooks/member-down.md");
    pub(super) const MEMORY: Self = Self("docs/runbooks/memory.md");
    pub(super) const NO_LEADER: Self = Self("docs/runbooks/no-leader.md");
    pub(super) const NOSPACE: Self = Self("docs/runbooks/nospace.md");
    pub(super) const OVERLOAD: Self = Self("docs/runbooks/overload.md");
    pub(super) const SLOW_DISK: Self = Self("docs/runbooks/slow-disk.md");
    pub(super) const SPLIT_BRAIN: Self = Self("docs/runbooks/split-brain.md");
}

impl fmt::Display for Runbook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn each_runbook_exists_and_is_linked_from_the_page_of_rules() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let page = std::fs::read_to_string(root.join("docs/reference/doctor.md")).unwrap();
        let rests = include_str!("runbook.rs").split("Self(\"").skip(1);
        let paths: Vec<&str> = rests.map(|rest| rest.split_once('"').unwrap().0).collect();
        assert_ne!(paths, [] as [&str; 0]);
        for path in paths {
            assert!(root.join(path).is_file(), "{path} does not exist");
            assert!(page.contains(&path.replace("docs/", "../")), "the page lacks {path}");
        }
    }
}
