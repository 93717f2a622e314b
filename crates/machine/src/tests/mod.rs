//! Tests of the machine as a whole: against a naive model, by script, and against values of a real
//! etcd.

mod auth;
mod compaction;
mod corners;
pub(crate) mod lab;
mod long_revisions;
mod model;
mod prefixes;
mod property;
mod races;
mod retention;
mod scripts;

/// Returns `full` in CI, and an eighth of it otherwise.
#[expect(clippy::disallowed_methods, reason = "the number of cases changes no case")]
pub(crate) fn case_count(full: u32) -> u32 {
    if std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full") {
        full
    } else {
        full / 8
    }
}
