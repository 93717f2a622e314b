//! Issues the certificates of new members and clients, and renews existing ones.

use std::collections::{BTreeMap, BTreeSet};

use super::authority::{self, Authority, Subject};
use super::folder::Folder;
use super::names::{LOOPBACK, Member, Role, Side, parse_name};
use super::record::{Entry, Record, now};
use super::{Options, Report, Result, settings};
use crate::wording::time;

const DAYS: u32 = 365;
/// Words that would otherwise become the names of members.
const MISTAKEN_COMMANDS: &str = "add check check-expiration client create delete generate help \
    info init inspect issue list ls remove renew revoke rm rotate show status verify version";

pub(super) fn run(
    folder: &mut Folder,
    record: &mut Record,
    mut options: Options,
) -> Result<Report> {
    let mut report = Report::default();
    if options.members.is_empty() && options.clients.is_empty() {
        assert!(options.renew, "only a renewal needs no names");
        name_all(folder, record, &mut options, &mut report)?;
    } else {
        check_names(folder, record, &options)?;
    }
    if options.auth {
        check_auth(folder, record, &options)?;
    }
    for name in options.members.iter().map(|member| &member.name).chain(&options.clients) {
        if options.renew {
            report.say(&format!("Renewed {name}."));
        } else if record.needs_new_key(folder, name) {
            report.say(&format!("{name} was revoked. Copy its new .key and .pem files together."));
        }
    }
    let expiry = issue(folder, record, &options)?;
    if options.renew {
        report.say(
            "Copy the new .pem files to their machines. Members read them again within five \
             seconds.\nThe .env files keep their addresses.\n",
        );
    } else {
        report.say(&settings::add(folder, &options)?);
    }
    record.save(folder)?;
    report.say(&format!(
        "The certificates expire at {}. Renew them before that with --renew.",
        time(expiry * 1000)
    ));
    Ok(report)
}

/// Returns when the first of the new certificates expires, in seconds since 1970.
fn issue(folder: &mut Folder, record: &mut Record, options: &Options) -> Result<i64> {
    let mut subjects = Vec::new();
    for name in &options.clients {
        subjects.push(Subject { name, role: Role::Client, hosts: BTreeSet::new() });
    }
    for Member { name, hosts: given } in &options.members {
        // Connections between members on one machine come from the loopback address.
        let mut hosts = BTreeSet::from([LOOPBACK.to_owned(), "localhost".to_owned()]);
        hosts.extend(given.iter().cloned());
        if folder.has(&format!("{name}.pem")) {
            hosts.extend(authority::hosts(folder, name)?);
        }
        subjects.push(Subject { name, role: Role::Server, hosts: hosts.clone() });
        subjects.push(Subject { name, role: Role::Peer, hosts });
    }
    let mut expiry = i64::MAX;
    // Whoever issues only clients needs no key of the peer CA.
    let sides: BTreeSet<Side> = subjects.iter().map(|subject| subject.role.side()).collect();
    for side in sides {
        let ca = Authority::open(folder, record, side)?;
        ca.update_list(folder, record)?;
        for subject in subjects.iter().filter(|subject| subject.role.side() == side) {
            let stem = subject.role.stem(subject.name);
            let kept = authority::days(folder, &stem).filter(|_| options.renew);
            let days = options.days.or(kept).unwrap_or(DAYS);
            expiry = expiry.min(ca.issue(folder, record, subject, days)?);
        }
    }
    Ok(expiry)
}

/// Names all members and clients that can be renewed. One whose files are gone must not keep the
/// others from their renewal, so it is only reported.
fn name_all(
    folder: &Folder,
    record: &Record,
    options: &mut Options,
    report: &mut Report,
) -> Result<()> {
    let mut latest = BTreeMap::new();
    for entry in record.certificates.iter().filter(|entry| !record.is_revoked(entry)) {
        latest.insert((&entry.name, entry.role == Role::Client), entry);
    }
    for entry in latest.into_values() {
        let name = &entry.name;
        match obstacle(folder, record, entry) {
            Some(_) if entry.expires < now() => {}
            Some(cause) => {
                report.unfinished.push(format!("{name} is not renewed, because {cause}."))
            }
            None if entry.role == Role::Client => options.clients.push(name.clone()),
            None => options.members.push(Member { name: name.clone(), hosts: Vec::new() }),
        }
    }
    if options.members.is_empty() && options.clients.is_empty() {
        let directory = options.dir.display();
        let cause = format!("{directory} has no certificate to renew; check --dir and --list");
        report.unfinished.insert(0, cause);
        return Err(report.unfinished.join("\n").into());
    }
    Ok(())
}

/// Returns why the client or member of `entry` cannot be renewed.
fn obstacle(folder: &Folder, record: &Record, entry: &Entry) -> Option<String> {
    let name = &entry.name;
    let mut files = vec![format!("{name}.pem"), format!("{name}.key")];
    if entry.role != Role::Client {
        files.extend([format!("{name}-peer.pem"), format!("{name}-peer.key")]);
    }
    let cause = if let Some(file) = files.iter().find(|file| !folder.has(file)) {
        format!("{file} is missing. Bring the file back, or revoke {name}")
    } else if record.needs_new_key(folder, name) {
        "some of its certificates are revoked. Revoke the rest with --revoke".to_owned()
    } else if entry.role == Role::Client && !is_plain_client(folder, record, name) {
        format!(
            "another tool has issued a certificate with that common name, and {name}.pem is no \
             plain client certificate. Renew that certificate with its tool"
        )
    } else {
        return None;
    };
    Some(cause)
}

/// Returns whether the file of `name` has that common name, no alternative name, and is no CA.
///
/// The folder's CA may have signed a certificate for a proxy through `openssl`. That certificate
/// has a common name like a client's, but the proxy could not serve without the hosts in it.
fn is_plain_client(folder: &Folder, record: &Record, name: &str) -> bool {
    let is_other = |current: &Entry| current.role != Role::Client || current.name != name;
    !record.current(folder, name).is_some_and(is_other)
        && parse_name(name).is_ok()
        && !authority::is_special(folder, name)
}

/// Refuses an `--auth` that would lock the administrator or running applications out.
fn check_auth(folder: &Folder, record: &Record, options: &Options) -> Result<()> {
    let has_root = record.current(folder, "root").is_some_and(|root| {
        root.role == Role::Client && root.expires > now() && !record.is_revoked(root)
    });
    if !has_root && !options.clients.iter().any(|name| name == "root") {
        return Err(
            "--auth admits only root at first; add --client root. Nothing was written".into()
        );
    }
    if let Some(name) = settings::member_without_auth(folder)? {
        return Err(format!(
            "--auth is for a new cluster, and {name} was made without it; leave it out. For a \
             running cluster, use `quorate ctl auth enable`. Nothing was written"
        )
        .into());
    }
    Ok(())
}

fn check_names(folder: &Folder, record: &Record, options: &Options) -> Result<()> {
    let members = options.members.iter().map(|member| (&member.name, Some(member)));
    let mut seen = BTreeSet::new();
    for (name, member) in members.chain(options.clients.iter().map(|name| (name, None))) {
        let exists = folder.has(&format!("{name}.pem"));
        let was_member = folder.has(&format!("{name}-peer.pem"));
        let is_revoked = record.needs_new_key(folder, name);
        let is_command = member.is_some_and(|member| member.hosts.is_empty())
            && MISTAKEN_COMMANDS.split(' ').any(|word| word == name);
        let problem = match (exists, options.renew) {
            _ if !seen.insert(name.to_lowercase()) => "is named twice",
            (false, false) if is_command => {
                "is no command of `quorate certs`; see --help, or give a member of that name a host"
            }
            (false, true) => "has no certificate to renew; check the name and --dir",
            (true, false) if !is_revoked => {
                "has a certificate; leave it out, or renew it with --renew"
            }
            (true, _) if member.is_some() && !was_member => "is a client; name it with --client",
            (true, _) if member.is_none() && was_member => "is a member; name it without --client",
            (true, true) if is_revoked => "is revoked; name it without --renew for a new key",
            (true, true) if member.is_none() && !is_plain_client(folder, record, name) => {
                "is no plain client certificate; renew it with the tool that has issued it"
            }
            _ => continue,
        };
        let directory = options.dir.display();
        return Err(format!("{name} {problem}. Nothing was written to {directory}").into());
    }
    Ok(())
}
