//! Ends old views before they fill the disk.
//!
//! While a view is open, the engine reuses no page, so the file grows by all that is written. A
//! reader may take its time, as long as that is less than what the disk has left. For example, with
//! 10 GB free, the download of a snapshot fails once 5 GB were written beside it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;

use super::Home;
use super::reader::View;
use crate::fault::Fault;

/// A view that keeps less space does not expire, so that short reads work on a nearly full disk.
const KEPT_BYTES_MIN: u64 = 32 << 20;

/// How readers hold a view. Each read takes the view again, so none sees a page that was reused.
#[derive(Debug)]
pub(super) struct ViewHandle {
    view: ArcSwapOption<View>,
    path: PathBuf,
}

impl ViewHandle {
    pub(super) fn new(view: &Arc<View>, path: &Path) -> Arc<Self> {
        Arc::new(Self { view: Some(Arc::clone(view)).into(), path: path.to_owned() })
    }

    /// Runs one read.
    pub(super) fn with<T>(&self, read: impl FnOnce(&View) -> Result<T, Fault>) -> Result<T, Fault> {
        match &*self.view.load() {
            Some(view) => read(view),
            None => Err(Fault::Expired { path: self.path.clone() }),
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.view.load().is_none()
    }
}

/// The views of earlier commits that readers may still hold.
#[derive(Debug, Default)]
pub(super) struct OldViews(Vec<Weak<ViewHandle>>);

impl OldViews {
    pub(super) fn push(&mut self, replaced: &Arc<ViewHandle>) {
        self.0.retain(|handle| handle.strong_count() > 0);
        self.0.push(Arc::downgrade(replaced));
    }

    /// Ends the views that keep more space than the disk has left.
    pub(super) fn expire(&self, home: &Home) {
        for handle in self.0.iter().filter_map(Weak::upgrade) {
            let kept = handle.with(|view| Ok(view.kept_bytes())).unwrap_or(0);
            if kept > KEPT_BYTES_MIN
                && let Ok(available) = home.disk.available_bytes(&home.path)
                && kept > available
            {
                tracing::warn!(
                    kept_bytes = kept,
                    available_bytes = available,
                    "ended a slow read, such as a snapshot, before it fills the disk"
                );
                handle.view.store(None);
            }
        }
    }
}
