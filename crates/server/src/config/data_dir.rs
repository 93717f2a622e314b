//! The data directory, whose path may depend on the working directory.

use std::path::{Path, PathBuf};

use process::logging::{Level, Notice};
use storage::datadir::DataDir;

use super::values::Values;

/// The working directory of our image and of etcd's current ones, below the root directory.
const IMAGE_DIRECTORY: &str = "var/lib/etcd";

pub(super) fn path(values: &Values) -> PathBuf {
    values.path("data-dir").unwrap_or_else(|| format!("{}.etcd", values.text("name")).into())
}

pub(super) fn has_member(path: &Path) -> bool {
    DataDir::locate(path, None).snap().exists()
}

/// Returns the member's data directory.
pub(super) fn resolve(values: &Values, notices: &mut Vec<Notice>) -> Result<PathBuf, String> {
    let data_dir = path(values);
    if values.is_default("data-dir") {
        notices.push(
            Notice::new(Level::Warn, "'data-dir' was empty; using default")
                .with("data-dir", data_dir.display().to_string())
                .detail(),
        );
    }
    if let Ok(working) = std::env::current_dir() {
        check_former_image(Path::new("/"), &working, &data_dir)?;
    }
    Ok(data_dir)
}

/// Refuses to begin a member beside the one that an older image has left.
///
/// etcd's older images work in `/`. With a volume at `/default.etcd` and no `--data-dir`, a change
/// of the image would start an empty cluster without users, outside the volume.
fn check_former_image(root: &Path, working: &Path, data_dir: &Path) -> Result<(), String> {
    let (present, former) = (working.join(data_dir), root.join(data_dir));
    if working != root.join(IMAGE_DIRECTORY) || has_member(&present) || !has_member(&former) {
        return Ok(());
    }
    let (present, former) = (present.display(), former.display());
    Err(format!(
        "{present} has no member, but {former} has one, as etcd's older images leave it; set \
         --data-dir to {former} to start that member, or to {present} to begin a new one"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_an_older_image_has_left_is_not_ignored() {
        let root = tempfile::tempdir().unwrap();
        let (root, relative) = (root.path(), Path::new("default.etcd"));
        let working = root.join(IMAGE_DIRECTORY);
        let add_member = |to: &Path| std::fs::create_dir_all(to.join("default.etcd/member/snap"));
        check_former_image(root, &working, relative).unwrap();
        add_member(root).unwrap();
        let refusal = check_former_image(root, &working, relative).unwrap_err();
        assert!(refusal.contains(&format!("to {}", root.join(relative).display())), "{refusal}");
        check_former_image(root, &root.join("home"), relative).unwrap();
        check_former_image(root, &working, &root.join(relative)).unwrap();
        check_former_image(root, &working, &working.join(relative)).unwrap();
        add_member(&working).unwrap();
        check_former_image(root, &working, relative).unwrap();
    }
}
