//! A page that goes bad, and that no client reads.

use std::io;
use std::time::Duration;

use proto::etcdserverpb::{AlarmMember, AlarmType};
use storage::OpenMode;

use super::cluster::{Cluster, value_of};
use crate::check::{Violation, check};
use crate::cluster::Member;

/// Enough for two scrubs in the smallest steps.
const TICKS_MAX: u32 = 3000;

/// Damages a value of a stopped member. Its start or a read has to report the damage, or its scrub has to raise the alarm at all members.
pub(super) fn run(cluster: &mut Cluster<'_>, all: &[usize]) -> Result<(), Violation> {
    cluster.serve(all)?;
    let (_, keys) = cluster.snapshot(all[0])?;
    let key = keys.first().ok_or_else(|| Violation::new("no key was put"))?;
    cluster.end(all[0]);
    let member = &mut cluster.members[all[0]];
    damage(member, &value_of(key)).map_err(|error| Violation(error.to_string()))?;
    member.config.backend.scrub_interval = Some(Duration::from_secs(1));
    let alarm = AlarmMember { member_id: member.id, alarm: AlarmType::Corrupt.into() };
    let report = format!("{} is damaged", member.database().display());
    let check_report = |Violation(fault)| check(fault.contains(&report), || fault.clone());
    if let Err(refusal) = cluster.start(all[0]) {
        return check_report(refusal);
    }
    let has_alarm = |member: &Member| {
        member.process.as_ref().is_some_and(|process| process.node.reader().alarms()[..] == [alarm])
    };
    cluster.have_snapshot.clear();
    for _ in 0..TICKS_MAX {
        // As a leader, it may read the page for a snapshot before the scrub does.
        if let Err(fault) = cluster.tick() {
            return check_report(fault);
        }
        // A snapshot replaces the damaged file.
        if cluster.have_snapshot.contains(&all[0]) {
            return Ok(());
        }
        if cluster.members.iter().all(has_alarm) {
            cluster.end(all[0]);
            return check(cluster.try_start(all[0]).is_err(), || {
                "a damaged member starts again".to_owned()
            });
        }
    }
    Err(Violation::new("no alarm reports a damaged page"))
}

/// Flips a bit in every copy of `value` in the database.
pub(crate) fn damage(member: &Member, value: &[u8]) -> io::Result<()> {
    let file = member.disk.mount().open(&member.database(), OpenMode::ReadWrite)?;
    let mut content = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_exact_at(0, &mut content)?;
    for (offset, _) in (0..).zip(content.windows(value.len())).filter(|(_, part)| *part == value) {
        file.write_all_at(offset, &[value[0] ^ 1])?;
    }
    file.sync_data()
}
