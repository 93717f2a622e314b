//! Which program the user has called: texts name the commands that the user can type.

use std::io::IsTerminal as _;
use std::sync::atomic::{AtomicBool, Ordering};

/// Set once, before the first text: a process is called by one name.
static IS_QUORATE: AtomicBool = AtomicBool::new(false);

/// Makes the tools speak as subcommands of `quorate`, not as etcdctl and etcdutl.
pub fn speak_as_quorate() {
    IS_QUORATE.store(true, Ordering::Relaxed);
}

/// Whether texts are ours, not those of etcd's tools.
pub fn is_quorate() -> bool {
    IS_QUORATE.load(Ordering::Relaxed)
}

/// Whether standard error is a terminal, and its user has not asked for the output of etcd's tools.
pub fn is_for_people() -> bool {
    is_quorate() && std::io::stderr().is_terminal()
}

/// Returns a text of etcd's tools with the names of the commands as they are called here.
pub fn localized(text: String) -> String {
    if !is_quorate() {
        return text;
    }
    // The first three are files for the completion of a shell. A link to etcd's repository stays as it is.
    let names = [
        ("/etcdctl", "/quorate"),
        ("_etcdctl", "_quorate"),
        ("etcdctl.ps1", "quorate.ps1"),
        ("etcdctl", "quorate ctl"),
        ("etcdutl", "quorate utl"),
        ("main/quorate/README.md", "main/etcdctl/README.md"),
        ("etcd3", "Quorate and etcd"),
    ];
    names.into_iter().fold(text, |text, (theirs, ours)| text.replace(theirs, ours))
}
