//! Checks of requests on the peer port, and the responses to refused ones (`peer/protocol.md` §2).
//!
//! Members of etcd act on status and text: 410, and 403 in response to a POST, stop them permanently. Both are sent
//! only to ids that are known to be removed, which is final.

use std::borrow::Cow;
use std::fmt;

use http::header::HeaderName;
use http::{HeaderMap, HeaderValue, StatusCode};
use machine::Reader;
use machine::membership::Version;
use port::http::header_value;

use super::codec::Kind;
use crate::config::{ETCD_VERSION, Url};

/// The sender's id.
pub const FROM: HeaderName = HeaderName::from_static("x-server-from");
/// The sender's release.
pub const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
/// The oldest cluster version that the sender supports.
pub const CLUSTER_VERSION_MIN: HeaderName = HeaderName::from_static("x-min-cluster-version");
/// The cluster's id.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// The receiver's id.
pub const TO: HeaderName = HeaderName::from_static("x-raft-to");
/// The sender's advertised peer URLs.
pub const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");

/// The oldest release that may exchange messages with this one. etcd 3.4 panics on the entry with which a member publishes its
/// attributes, and again at each restart.
const OWN_CLUSTER_VERSION_MIN: &str = "3.5.0";

/// The version that a missing header stands for.
const VERSION_OF_OLD: Version = Version::new(2, 0, 0);

/// Texts that members compare.
pub(super) const INCOMPATIBLE_VERSION: &str = "incompatible version";
pub(super) const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// The text by which a member recognizes that it is not known yet.
pub const UNKNOWN_SENDER: &str = "error sender not found";

/// Why a message for another member is refused. etcd sends it with a 403.
pub const WRONG_RECEIVER: &str = "cannot process message to mismatch member";

/// The ids of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Own {
    /// The member's id.
    pub member: u64,
    /// The cluster's id.
    pub cluster: u64,
}

/// The response to a refused request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The status.
    pub status: StatusCode,
    /// The text, without its line end.
    pub text: Cow<'static, str>,
}

impl Refused {
    /// Refuses a request with a status.
    pub fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { status, text: text.into() }
    }

    /// Refuses a malformed request.
    pub fn bad(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// An error after which the sender may try again.
    pub fn failed(error: impl fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    }
}

/// What is known about a sender by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderStatus {
    /// It is a member.
    Peer,
    /// It was removed.
    Removed,
    /// It is not a member according to the membership applied here, which may be outdated.
    Unknown,
}

/// The receiver of a posted message. It decides whether a 403 response is believed, which says that this member was
/// removed.
///
/// A 403 for a message that is meant for another member is ignored, because it only shows that another member now has
/// the address. Members of etcd stop in this case too. This member continues; a stream request shows who is there.
#[derive(Debug, Clone)]
pub enum Recipient {
    /// A member, whose response is believed.
    Member,
    /// Not a member here. Its response is believed only until this member knows that it is a member itself: otherwise
    /// any process could stop it permanently.
    Unknown {
        /// The membership as applied here.
        reader: Reader,
        /// This member's id.
        own: u64,
    },
}

impl Recipient {
    /// Returns whether `text`, the body of a 403, means that this member was removed.
    pub fn reports_removal(&self, text: &[u8]) -> bool {
        let is_for_another = String::from_utf8_lossy(text).contains(WRONG_RECEIVER);
        let may_be_trusted = match self {
            Self::Member => true,
            Self::Unknown { reader, own } => reader.membership().member(*own).is_none(),
        };
        may_be_trusted && !is_for_another
    }
}

/// Formats an id as in URLs and headers.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Parses an id. Like Go's `ParseUint`, accepts any number of leading zeros.
pub fn id(text: &str) -> Option<u64> {
    let is_hex = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hex { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Returns the headers that identify this member.
pub fn introduction(own: Own, peer_urls: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(FROM, header_value(&hex(own.member)));
    headers.insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    headers.insert(CLUSTER_VERSION_MIN, HeaderValue::from_static(OWN_CLUSTER_VERSION_MIN));
    headers.insert(CLUSTER_ID, header_value(&hex(own.cluster)));
    headers.insert(PEER_URLS, header_value(peer_urls));
    headers
}

/// Checks the versions and the cluster of a sender.
pub fn check_compatible(headers: &HeaderMap, own: Own) -> Result<(), Refused> {
    let incompatible = || Refused::new(StatusCode::PRECONDITION_FAILED, INCOMPATIBLE_VERSION);
    let version = |name| match text(headers, name) {
        Some(text) => text.parse::<Version>().map_err(|_bad| incompatible()),
        None => Ok(VERSION_OF_OLD),
    };
    let (theirs, their_min) = (version(&SERVER_VERSION)?, version(&CLUSTER_VERSION_MIN)?);
    let (ours, our_min) = (own_version(ETCD_VERSION), own_version(OWN_CLUSTER_VERSION_MIN));
    if theirs.series() < our_min.series() || their_min.series() > ours.series() {
        return Err(incompatible());
    }
    if text(headers, &CLUSTER_ID) != Some(&hex(own.cluster)) {
        return Err(Refused::new(StatusCode::PRECONDITION_FAILED, CLUSTER_MISMATCH));
    }
    Ok(())
}

/// Parses a version that is a constant of this release.
pub fn own_version(text: &str) -> Version {
    text.parse().expect("a constant of this release")
}

/// Returns the text of a header, if it is there and not empty.
pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty())
}

/// A sender that says where it can be answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduced {
    /// Its id.
    pub id: u64,
    /// Its URLs.
    pub urls: Vec<Url>,
}

/// Returns the sender's id and URLs, if the headers have valid ones.
pub fn introduced(headers: &HeaderMap) -> Option<Introduced> {
    let id = id(text(headers, &FROM)?)?;
    let urls = Url::parse_list(text(headers, &PEER_URLS)?).ok()?;
    Some(Introduced { id, urls })
}

/// Checks a request for the stream `path`, which is what follows `/raft/stream/`.
pub fn check_stream(
    path: &str,
    headers: &HeaderMap,
    own: Own,
    sender_status: impl Fn(u64) -> SenderStatus,
) -> Result<(Kind, u64), Refused> {
    let (kind, from) = path.rsplit_once('/').unwrap_or(("", path));
    let Some(kind) = Kind::ALL.into_iter().find(|known| known.path() == kind) else {
        return Err(Refused::new(StatusCode::NOT_FOUND, "invalid path"));
    };
    let Some(from) = id(from) else {
        return Err(Refused::new(StatusCode::NOT_FOUND, "invalid from"));
    };
    match sender_status(from) {
        SenderStatus::Peer => {}
        SenderStatus::Removed => return Err(Refused::new(StatusCode::GONE, "removed member")),
        SenderStatus::Unknown => return Err(Refused::new(StatusCode::NOT_FOUND, UNKNOWN_SENDER)),
    }
    if text(headers, &TO) != Some(&hex(own.member)) {
        return Err(Refused::new(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
    }
    Ok((kind, from))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Own = Own { member: 0xa1, cluster: 0xc0 };

    fn headers(changed: &[(HeaderName, Option<&str>)]) -> HeaderMap {
        let mut headers = introduction(Own { member: 0xb2, cluster: 0xc0 }, "http://10.0.0.2:2380");
        headers.insert(TO, header_value("a1"));
        for (name, text) in changed {
            match text {
                Some(text) => headers.insert(name.clone(), header_value(text)),
                None => headers.remove(name),
            };
        }
        headers
    }

    #[test]
    fn senders_are_admitted_by_version_then_cluster() {
        let check = |changed: &[_]| check_compatible(&headers(changed), OWN).map_err(|r| r.text);
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&[(SERVER_VERSION, Some("3.5.30"))]), Ok(()));
        assert_eq!(check(&[(SERVER_VERSION, Some("3.99.0-rc.1"))]), Ok(()));
        for (name, text) in [
            (SERVER_VERSION, None),
            (SERVER_VERSION, Some("3.4.23")),
            (SERVER_VERSION, Some("new")),
            (CLUSTER_VERSION_MIN, Some("3.8.0")),
        ] {
            let both = [(name.clone(), text), (CLUSTER_ID, Some("1"))];
            assert_eq!(check(&both), Err(INCOMPATIBLE_VERSION.into()), "{name} {text:?}");
        }
        for id in [None, Some("c1"), Some("C0"), Some("0c0")] {
            assert_eq!(check(&[(CLUSTER_ID, id)]), Err(CLUSTER_MISMATCH.into()), "{id:?}");
        }
    }

    #[test]
    fn etcd_3_4_is_told_to_refuse_this_member() {
        assert_eq!(text(&headers(&[]), &CLUSTER_VERSION_MIN), Some("3.5.0"));
    }

    #[test]
    fn a_members_word_counts_unless_it_is_about_another() {
        assert!(Recipient::Member.reports_removal(b"cannot process message from removed member\n"));
        assert!(!Recipient::Member.reports_removal(b"cannot process message to mismatch member\n"));
    }

    #[test]
    fn streams_are_refused_in_the_order_of_etcd() {
        let sender_status = |id| match id {
            0xb2 => SenderStatus::Peer,
            0xd4 => SenderStatus::Removed,
            _ => SenderStatus::Unknown,
        };
        let other = headers(&[(TO, Some("e5"))]);
        for (path, headers, expected) in [
            ("msgapp/b2", &headers(&[]), Ok((Kind::MsgApp, 0xb2))),
            ("message/00b2", &headers(&[]), Ok((Kind::Message, 0xb2))),
            ("msgapp", &other, Err((404, "invalid path"))),
            ("other/xyz", &other, Err((404, "invalid path"))),
            ("msgapp/xyz", &other, Err((404, "invalid from"))),
            ("msgapp/", &other, Err((404, "invalid from"))),
            ("msgapp/+b2", &other, Err((404, "invalid from"))),
            ("msgapp/d4", &other, Err((410, "removed member"))),
            ("msgapp/e5", &other, Err((404, "error sender not found"))),
            ("msgapp/b2", &other, Err((412, "to field mismatch"))),
        ] {
            let checked = check_stream(path, headers, OWN, sender_status);
            let expected = expected.map_err(|(status, text)| (status, text.into()));
            assert_eq!(checked.map_err(|r| (r.status.as_u16(), r.text)), expected, "{path}");
        }
    }

    #[test]
    fn a_sender_is_answered_where_it_says() {
        let two = "http://10.0.0.2:2380,http://10.0.0.3:2380";
        let found = introduced(&headers(&[(PEER_URLS, Some(two))])).expect("both headers");
        assert_eq!((found.id, found.urls.len()), (0xb2, 2));
        for (name, text) in [
            (FROM, None),
            (FROM, Some("peer")),
            (PEER_URLS, None),
            (PEER_URLS, Some("ftp://10.0.0.2")),
        ] {
            assert_eq!(introduced(&headers(&[(name.clone(), text)])), None, "{name} {text:?}");
        }
    }
}
