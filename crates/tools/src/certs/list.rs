//! `--list`: the certificates of a folder, and what the folder does not know.

use client::tls::read_certificates;
use client::x509::Certificate;

use super::folder::Folder;
use super::names::Side;
use super::record::{Entry, Hex, Issuer, Record, now};
use super::rotate::Bundle;
use super::{Report, Result, authority, settings};
use crate::wording::{columns, time};

const HEADINGS: [&str; 5] = ["NAME", "KIND", "STATE", "EXPIRES", "SERIAL"];
type Row = [String; HEADINGS.len()];

pub(super) fn run(folder: &Folder, record: &Record) -> Result<Report> {
    authority::check_exists(folder, Side::Client)?;
    let mut cas = Vec::new();
    let mut notes = Vec::new();
    for side in Side::BOTH {
        let file = side.file("pem");
        if !folder.has(&file) {
            continue;
        }
        let old = Bundle::read(folder, side)?.old;
        for der in read_certificates(&folder.path(&file))? {
            let ca = Certificate::parse(&der).map_err(|reason| format!("{file}: {reason}"))?;
            let state = if ca.not_after() < now() {
                "expired"
            } else if old.iter().any(|old| **old == *der) {
                "valid,replaced"
            } else {
                "valid"
            };
            cas.push(row([side.ca(), "CA", state], ca.not_after(), Hex(ca.serial().to_vec())));
        }
        if record.is_list_current(folder, side)? {
            notes.extend(settings::list_warnings(folder, record, side)?);
        } else {
            let list = side.file("crl");
            notes.push(format!("{list} is missing or lacks revocations; --renew writes it."));
        }
    }
    let mut report =
        Report { text: table(folder, record, &record.certificates, cas), ..Report::default() };
    for note in notes {
        report.say(&note);
    }
    say_gaps(folder, record, &mut report);
    Ok(report)
}

/// Returns a table of `rows`, followed by `entries` in the order of their names.
pub(super) fn table(
    folder: &Folder,
    record: &Record,
    entries: &[Entry],
    mut rows: Vec<Row>,
) -> String {
    let mut entries: Vec<&Entry> = entries.iter().collect();
    entries.sort_by_key(|entry| (&entry.name, entry.role));
    for entry in entries {
        let state = match record.current(folder, &entry.role.stem(&entry.name)) {
            _ if record.is_revoked(entry) => "revoked",
            _ if entry.expires < now() => "expired",
            _ if entry.issuer == Issuer::Dropped => "untrusted",
            Some(current) if current.serial != entry.serial => "valid,replaced",
            _ if entry.issuer == Issuer::Old => "valid,old-ca",
            _ => "valid",
        };
        rows.push(row(
            [&entry.name, entry.role.word(), state],
            entry.expires,
            entry.serial.clone(),
        ));
    }
    columns(HEADINGS, rows)
}

fn row([name, kind, state]: [&str; 3], expires: i64, serial: Hex) -> Row {
    [name.into(), kind.into(), state.into(), time(expires.saturating_mul(1000)), serial.into()]
}

/// Adds what other tools may have done, or could still do, behind the record.
pub(super) fn say_gaps(folder: &Folder, record: &Record, report: &mut Report) {
    if record.has_gaps {
        report.say(
            "This directory has been used without a record, as by release 0.10.0. Certificates \
             that were replaced or deleted then are unknown, and valid until they expire.",
        );
    }
    if Side::BOTH.iter().any(|side| folder.has(&side.file("index"))) {
        report.say(
            "Do not run `openssl ca -gencrl` here any more: its lists would undo --revoke. Delete \
             the .index and .cnf files.",
        );
    }
}
