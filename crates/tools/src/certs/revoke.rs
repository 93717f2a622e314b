//! `--revoke`: revokes all that is known of a name, and says what may still get in.

use std::collections::BTreeSet;

use super::authority::{self, Authority};
use super::folder::Folder;
use super::names::{Role, Side};
use super::record::Record;
use super::{Report, Result, list, settings};

pub(super) fn run(folder: &mut Folder, record: &mut Record, names: &[String]) -> Result<Report> {
    let mut revoked = Vec::new();
    for name in names {
        let entries = record.revoke(name)?;
        if entries.is_empty() {
            return Err(format!(
                "{name} has no known certificate; check the name with --list, and --dir, or put a \
                 copy of its .pem file into the directory. Nothing was revoked"
            )
            .into());
        }
        revoked.extend(entries);
    }
    let sides: BTreeSet<Side> = revoked.iter().map(|entry| entry.role.side()).collect();
    let mut report = Report::default();
    report.say(&list::table(folder, record, &revoked, Vec::new()));
    for &side in &sides {
        authority::check_exists(folder, side)?;
        Authority::open(folder, record, side)?.update_list(folder, record)?;
        let list = folder.path(&side.file("crl"));
        report.say(&format!("Copy {} to every member on another machine.", list.display()));
    }
    record.save(folder)?;
    for side in sides {
        report.unfinished.extend(settings::list_warnings(folder, record, side)?);
    }
    report.say(
        "Members read a list again within five seconds. `quorate ctl doctor` reports members \
         whose lists differ.",
    );
    if revoked.iter().any(|entry| entry.role != Role::Client) {
        report.say(
            "A revoked member is cut off: remove it from the cluster, or issue its name again for \
             new keys. Clients read no lists, and trust its old certificate until that expires.",
        );
    }
    list::say_gaps(folder, record, &mut report);
    let found = revoked.iter().filter(|entry| entry.was_found);
    let names: BTreeSet<_> = found.map(|entry| &entry.name).collect();
    for name in &names {
        report.unfinished.push(format!(
            "{name} was issued without a record. If it was renewed then, its earlier certificates \
             are still accepted. Put copies of them into the directory as .pem files, and revoke \
             again. Without copies, replace the CA, or delete the user of a client."
        ));
    }
    Ok(report)
}
