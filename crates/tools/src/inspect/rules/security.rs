//! Rules about certificates, and about who can reach the keys.

use std::cmp::Reverse;

use proto::quoratepb::RevocationList;
use proto::url::Url;

use super::{Case, Finding, HOUR_MS, Runbook, groups, warning};
use crate::inspect::cluster::Reading;
use crate::inspect::name::escaped;
use crate::wording::counted;

const CERTIFICATE_WARNING_DAYS: i64 = 30;
const CERTIFICATE_CRITICAL_DAYS: i64 = 7;

pub(super) fn certificate(case: &Case<'_>) -> Option<Finding> {
    let info = case.reading.info.as_ref().ok()?;
    let first = info.certificates.iter().min_by_key(|file| file.expires_ms)?;
    let days = first.expires_ms.saturating_sub(info.time_ms).div_euclid(24 * HOUR_MS);
    let when = u64::try_from(days).map_or_else(
        |_past| "has expired".to_owned(),
        |days| format!("expires within {}", counted(days + 1, "day")),
    );
    let found = warning(
        "certificate",
        format!("{} {when}", escaped(first.path.as_bytes())),
        "Replace the file. The member reads it again without a restart.",
    );
    (days < CERTIFICATE_WARNING_DAYS)
        .then(|| found.critical_if(days < CERTIFICATE_CRITICAL_DAYS, Runbook::EXPIRED_CERTIFICATE))
}

pub(super) fn different_lists(Case { moment, .. }: &Case<'_>) -> Option<Finding> {
    let mut differences = Vec::new();
    for port in ["client", "peer"] {
        let mut kinds = groups(moment.now.up().filter_map(|(member, reading)| {
            let list = revocation_lists(reading).iter().find(|list| list.port == port)?;
            list.error.is_empty().then(|| (list, member.name()))
        }));
        if kinds.len() < 2 {
            continue;
        }
        kinds.sort_by_key(|(list, _)| Reverse(list.count));
        let mut each = Vec::new();
        for (list, names) in kinds {
            each.push(format!("{} on {}", counted(list.count, "certificate"), names.join(", ")));
        }
        let each = each.join("; ");
        differences.push(format!("The revocation lists of the {port} port differ: {each}"));
    }
    let remedy = "Some members still accept a revoked certificate. Copy the newest list to all \
        members. If a member lacks --client-crl-file or --peer-crl-file, add the flag and restart \
        the member.";
    (!differences.is_empty()).then(|| warning("revocation", differences.join(". "), remedy))
}

pub(super) fn unreadable_list(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let list = revocation_lists(reading).iter().find(|list| !list.error.is_empty())?;
    let remedy = "Replace the file. Until then, the member uses the last list that it could read, \
        and would fail to restart.";
    let found = warning("revocation", "Cannot read its revocation list", remedy);
    Some(found.detail(escaped(list.error.as_bytes())))
}

pub(super) fn lost_revocations(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let list = revocation_lists(reading).iter().find(|list| list.kept > 0)?;
    let remedy = "The member refuses them only until it restarts. Add the former CA's list to the \
        file again, unless that CA is no longer trusted.";
    let found =
        warning("revocation", "The list of another CA has replaced its revocations", remedy);
    Some(found.detail(format!(
        "{} on the {} port",
        counted(list.kept, "certificate"),
        escaped(list.port.as_bytes())
    )))
}

/// Returns nothing for etcd, which does not report its lists.
fn revocation_lists(reading: &Reading) -> &[RevocationList] {
    match &reading.info {
        Ok(info) => &info.revocation_lists,
        Err(_unsupported) => &[],
    }
}

pub(super) fn open_access(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let remedy = "Enable authentication, or require client certificates with --client-cert-auth and --trusted-ca-file.";
    (!reading.is_auth_enabled? && !open_urls(reading).all(|url| url.is_local())).then(|| {
        warning(
            "open-access",
            "Anyone who can reach the client port can read and change all keys",
            remedy,
        )
    })
}

pub(super) fn browsers(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let info = reading.info.as_ref().ok()?;
    let remedy = "Enable authentication, or replace the * in --cors by the allowed origins.";
    (!info.is_auth_enabled && info.allows_any_origin && open_urls(reading).next().is_some()).then(
        || {
            warning(
                "browsers",
                "Any web page can read and change keys through a browser that reaches the member",
                remedy,
            )
        },
    )
}

/// Without protection of the client port, `open-access` says it all.
pub(super) fn open_peer_port(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let info = reading.info.as_ref().ok()?;
    let is_protected = info.is_auth_enabled || open_urls(reading).all(|url| url.is_local());
    let is_open =
        info.open_peer_urls.iter().flat_map(|url| Url::parse(url)).any(|it| !it.is_local());
    let text = "Anyone who can reach the peer port can read and change all keys";
    let remedy = "Require peer certificates with --peer-client-cert-auth, unless a firewall admits \
        only the members.";
    (is_protected && is_open).then(|| warning("open-peer-port", text, remedy))
}

/// Returns the TCP listeners that need no client certificate. Of etcd, only the one that has let this command in is known.
fn open_urls(reading: &Reading) -> impl Iterator<Item = Url> {
    let own = [reading.endpoint.clone(), format!("http://{}", reading.endpoint)];
    let urls =
        reading.info.as_ref().map_or_else(|_etcd| own.to_vec(), |info| info.open_urls.clone());
    urls.into_iter().filter_map(|url| Url::parse(&url).ok()).filter(|url| !url.is_unix())
}
