//! The usage of prefixes through scans, compactions and starts. The simulator adds snapshots.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::lab::{Lab, compact, delete, put};
use crate::Options;
use crate::rules::{Pattern, Reached};

impl Lab {
    fn put_text(&mut self, key: impl Into<Bytes>, value: &'static str) {
        let (key, value) = (key.into(), value.into());
        self.apply(put(pb::PutRequest { key, value, ..Default::default() })).result.unwrap();
    }

    fn limit(&mut self, pattern: &str, limits: &'static str) {
        self.put_text(Pattern::parse(pattern.as_bytes()).unwrap().key(), limits);
    }

    fn fill(&mut self) {
        for number in 0..120 {
            self.put_text(format!("/t/{}/{}", number % 3, number % 40), "value");
        }
    }

    fn count_step(&mut self) -> bool {
        let Some(job) = self.machine.take_count_step() else { return false };
        self.machine.backend_done(job.run()).unwrap();
        true
    }

    /// Finishes all work, compares with `du`, and returns the steps of the scan.
    fn check_usage(&mut self) -> usize {
        self.settle();
        let steps = std::iter::from_fn(|| self.count_step().then_some(())).count();
        let (reader, mut total) = (self.machine.reader(), 0);
        for usage in reader.prefixes().prefixes {
            let (mut walk, mut bytes, mut keys) = (reader.begin_usage(&usage.prefix), 0, 0);
            let mut add = |_: &[u8], key: crate::KeyUsage| {
                bytes += key.live_bytes + key.old_bytes;
                keys += u64::from(key.live_bytes > 0);
            };
            while !walk.step(&mut add).unwrap() {}
            assert_eq!((usage.bytes, usage.keys, usage.is_counting), (bytes, keys, false));
            total += bytes;
        }
        assert!(total > 0);
        steps
    }
}

fn lab() -> Lab {
    Lab::new(Options { compaction_batch: 1, revision_bytes_max: 1000, ..Options::default() })
}

#[test]
fn a_compaction_may_overtake_the_scan_at_any_point() {
    for steps_before in 0..32 {
        let mut lab = lab();
        lab.fill();
        lab.fill();
        lab.limit("/t/*/", "{}");
        lab.fill();
        // A long revision, most of whose deletions are outlined.
        let (key, range_end) = ("/t/0/".into(), "/t/1/2".into());
        lab.apply(delete(pb::DeleteRangeRequest { key, range_end, prev_kv: false }));
        lab.commit();
        for _ in 0..steps_before {
            lab.count_step();
        }
        lab.apply(compact(lab.machine.reader().revision() - steps_before % 2 * 60));
        lab.check_usage();
    }
}

#[test]
fn a_start_scans_only_what_follows_the_saved_sums() {
    let mut lab = lab();
    lab.fill();
    lab.limit("/t/*/", "{}");
    assert!(lab.check_usage() > 10);
    lab.restart();
    assert_eq!(lab.check_usage(), 0, "after an orderly stop");
    // The first commit after a start saves the sums.
    for value in ["saved", "newer"] {
        lab.put_text("/t/0/0", value);
        lab.commit();
    }
    lab.crash();
    assert_eq!(lab.check_usage(), 1, "after a crash");
    lab.fill();
    lab.apply(compact(lab.machine.reader().revision()));
    lab.settle();
    lab.crash();
    assert!(lab.check_usage() > 10, "the sums are older than the compaction");
    lab.limit("/new/", "{}");
    assert_eq!(lab.check_usage(), 0, "a new tenant has no records");
}

#[test]
fn an_invalid_rule_from_another_program_limits_nothing() {
    let mut lab = lab();
    lab.fill();
    lab.limit("/t/*/", r#"{"keys":40}"#);
    lab.check_usage();
    let reached = |lab: &Lab, key: &[u8]| Some(lab.machine.reader().full_prefix(key)?.reached);
    assert_eq!(reached(&lab, b"/t/0/new"), Some(Reached::Keys(40)));
    assert_eq!(reached(&lab, b"/t/0/0"), None);
    lab.limit("/t/*/", "keys: 40");
    lab.put_text("\0quorate/prefix/no slash", "{}");
    assert_eq!((reached(&lab, b"/t/0/new"), lab.machine.reader().rules_version()), (None, 0));
}
