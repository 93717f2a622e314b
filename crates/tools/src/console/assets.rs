//! The files of the page, as they are in `assets/`.

use bytes::Bytes;

macro_rules! files {
    ($($kind:literal: $($name:literal)+;)+) => {
        &[$($((concat!("/", $name), $kind, include_bytes!(concat!("../../assets/", $name))),)+)+]
    };
}

const FILES: &[(&str, &str, &[u8])] = files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "text/javascript; charset=utf-8": "app.js" "state.js" "dom.js" "format.js" "widgets.js" "table.js" "chart.js" "treemap.js"
        "code.js" "edit.js" "cluster.js" "space.js" "load.js" "changes.js" "keys.js"
        "search.js" "highlight.js" "draft.js";
};

/// Returns the type and the content of the file at `path`.
pub(super) fn find(path: &str) -> Option<(&'static str, Bytes)> {
    let path = if path == "/" { "/index.html" } else { path };
    FILES.iter().find(|(name, ..)| *name == path).map(|&(_, kind, content)| (kind, content.into()))
}
