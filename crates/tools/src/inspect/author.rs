//! Who has made a revision, as the member that took the call remembers it.

use proto::quoratepb::{self as pb, TimesResponse};
use serde::Serialize;

use super::name::{Name, escaped};
use crate::go::quote;

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Author {
    /// All of it, for people.
    pub text: String,
    user: Name,
    certificate: String,
    address: String,
    claimed_address: String,
    method: String,
    member: String,
    is_automatic: bool,
}

impl Author {
    /// Finds the author of `revision` in the responses of members, which come with their names.
    pub(super) fn find(responses: &[(String, TimesResponse)], revision: i64) -> Option<Self> {
        responses.iter().find_map(|(member, response)| {
            Some(Self::new(
                member,
                response.authors.iter().find(|author| author.revision == revision)?,
            ))
        })
    }

    fn new(member: &str, author: &pb::Author) -> Self {
        let [certificate, address, claimed_address, method] =
            [&author.certificate, &author.address, &author.claimed_address, &author.method]
                .map(|text| escaped(text.as_bytes()));
        // Names are in quotes, so that none can pass for another part of the text.
        let mut text = match &author.user[..] {
            _ if author.is_automatic => "the cluster".to_owned(),
            [] => "a client".to_owned(),
            user => format!("user {}", quote(user)),
        };
        if !certificate.is_empty() && author.user != author.certificate {
            text.extend([" with the certificate ", &quote(author.certificate.as_bytes())]);
        }
        if !author.is_automatic {
            text.extend([" at ", if address.is_empty() { "a Unix socket" } else { &address }]);
        }
        if !claimed_address.is_empty() {
            text.extend([
                ", which claims to forward for ",
                &quote(author.claimed_address.as_bytes()),
            ]);
        }
        text.extend([" (", &method, " on ", member, ")"]);
        let (user, member) = (Name::of(&author.user), member.to_owned());
        Self {
            text,
            user,
            certificate,
            address,
            claimed_address,
            method,
            member,
            is_automatic: author.is_automatic,
        }
    }
}

/// Says why an author may be unknown. `missing` has a sentence for each member that has not responded.
pub(super) fn why_unknown(responses: &[(String, TimesResponse)], missing: &[String]) -> String {
    let without = responses.iter().filter(|(_, response)| !response.has_audit_log);
    let without: Vec<&str> = without.map(|(member, _)| member.as_str()).collect();
    let mut causes = missing.to_vec();
    if !without.is_empty() {
        causes.push(format!("no --audit-log is set on {}", without.join(", ")));
    }
    if without.len() < responses.len() {
        causes.push(
            "members remember recent changes until they restart, and their audit logs have more"
                .to_owned(),
        );
    }
    format!("Where no author is named, it is not known: {}.", causes.join("; "))
}
