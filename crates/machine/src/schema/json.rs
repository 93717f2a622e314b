//! JSON exactly as Go's `encoding/json` writes it: field order, omitted empty fields, escaped HTML
//! characters.

use bytes::Bytes;
use proto::raftpb;
use serde::{Deserialize, Serialize};

use crate::membership::{Downgrade, Member, Membership};

/// Membership of the consensus group, as raft counts it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfState {
    /// Members that vote.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<u64>,
    /// Members that only follow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<u64>,
}

impl ConfState {
    /// Returns the consensus group that the members form.
    pub fn of(membership: &Membership) -> Self {
        let ids = |are_learners| {
            let members = membership.members().filter(|member| member.is_learner == are_learners);
            members.map(|member| member.id).collect()
        };
        Self { voters: ids(false), learners: ids(true) }
    }
}

impl From<&raftpb::ConfState> for ConfState {
    fn from(state: &raftpb::ConfState) -> Self {
        let (mut voters, mut learners) = (state.voters.clone(), state.learners.clone());
        voters.sort_unstable();
        learners.sort_unstable();
        Self { voters, learners }
    }
}

impl From<ConfState> for raftpb::ConfState {
    fn from(ConfState { voters, learners }: ConfState) -> Self {
        Self { voters, learners, ..Self::default() }
    }
}

impl std::fmt::Display for ConfState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "voters {:x?} and learners {:x?}", self.voters, self.learners)
    }
}

/// A member in its bucket and in conf changes.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MemberJson {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    is_learner: bool,
    #[serde(skip_serializing_if = "is_default")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "is_default")]
    client_urls: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    is_promote: bool,
    /// The limit of the member that has proposed a learner. etcd ignores it.
    #[serde(skip_serializing_if = "is_default")]
    max_learners: Option<usize>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct DowngradeJson {
    #[serde(rename = "target-version")]
    target_version: String,
    enabled: bool,
}

/// Encodes JSON like Go: `<`, `>`, `&` and two line separators are escaped.
pub fn go_json(value: &impl Serialize) -> String {
    // This cannot fail for maps with string keys, strings and numbers. Readers would refuse an empty text.
    let mut text = serde_json::to_string(value).unwrap_or_default();
    // Without an early exit, this compiles to vector instructions. Both separators begin with 0xe2.
    let is_special = |byte| matches!(byte, b'<' | b'>' | b'&' | 0xe2);
    if !text.bytes().fold(false, |found, byte| found | is_special(byte)) {
        return text;
    }
    // A search for one character compares whole words. A search for any of several would decode each character.
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if text.contains(special) {
            text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
        }
    }
    text
}

/// Encodes a member.
pub fn member_value(member: &Member) -> Bytes {
    conf_change_context(member, false)
}

/// Encodes the member in a conf change. A promotion has no peer URLs.
pub fn conf_change_context(member: &Member, is_promotion: bool) -> Bytes {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    let json = MemberJson {
        id,
        peer_urls: (!is_promotion).then_some(peer_urls),
        is_learner: is_learner && !is_promotion,
        name,
        client_urls: Some(client_urls).filter(|urls| !urls.is_empty()),
        is_promote: is_promotion,
        max_learners: None,
    };
    go_json(&json).into()
}

/// Adds the proposer's limit on learners to the result of [`conf_change_context`].
pub fn with_learners_max(context: &[u8], learners_max: usize) -> Bytes {
    let json = serde_json::from_slice(context).expect("the caller has encoded it");
    go_json(&MemberJson { max_learners: Some(learners_max), ..json }).into()
}

/// Returns the limit that [`with_learners_max`] has added.
pub fn decode_learners_max(context: &[u8]) -> Option<usize> {
    serde_json::from_slice::<MemberJson>(context).ok()?.max_learners
}

/// Decodes a member, or the attributes of one: name and client URLs.
pub fn decode_member(value: &[u8]) -> Option<Member> {
    decode_conf_change_context(value).map(|(member, _)| member)
}

/// Decodes the member in a conf change, and whether the change is a promotion.
pub fn decode_conf_change_context(value: &[u8]) -> Option<(Member, bool)> {
    let json: MemberJson = serde_json::from_slice(value).ok()?;
    let member = Member {
        id: json.id,
        peer_urls: json.peer_urls.unwrap_or_default(),
        is_learner: json.is_learner,
        name: json.name,
        client_urls: json.client_urls.unwrap_or_default(),
    };
    Some((member, json.is_promote))
}

/// Encodes the membership of the consensus group.
pub fn conf_state_value(state: &ConfState) -> Bytes {
    #[derive(Serialize)]
    struct ConfStateJson<'a> {
        #[serde(flatten)]
        state: &'a ConfState,
        auto_leave: bool,
    }
    go_json(&ConfStateJson { state, auto_leave: false }).into()
}

/// Decodes the membership of the consensus group.
pub fn decode_conf_state(value: &[u8]) -> Option<ConfState> {
    serde_json::from_slice(value).ok()
}

/// Encodes downgrade info.
pub fn downgrade_value(downgrade: &Downgrade) -> Bytes {
    let Downgrade { target_version, is_enabled: enabled } = downgrade.clone();
    go_json(&DowngradeJson { target_version, enabled }).into()
}

/// Decodes downgrade info.
pub fn decode_downgrade(value: &[u8]) -> Option<Downgrade> {
    let DowngradeJson { target_version, enabled } = serde_json::from_slice(value).ok()?;
    Some(Downgrade { target_version, is_enabled: enabled })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        Member {
            id: u64::MAX,
            peer_urls: vec!["http://a:2380?x=1&y=<2>".into()],
            is_learner: true,
            name: "m\"1".into(),
            client_urls: vec![],
        }
    }

    #[test]
    fn strings_are_escaped_as_in_go() {
        let text = "a<b>&\u{2028}\u{2029}\"\\\u{1}\u{8}\u{c}\n\r\t\u{1f}\u{7f}é";
        let escaped = r#""a\u003cb\u003e\u0026\u2028\u2029\"\\\u0001\b\f\n\r\t\u001f"#;
        assert_eq!(go_json(&text), format!("{escaped}\u{7f}é\""));
    }

    #[test]
    fn members_are_written_as_go_writes_them() {
        assert_eq!(
            member_value(&member()),
            "{\"id\":18446744073709551615,\"peerURLs\":[\"http://a:2380?x=1\\u0026y=\\u003c2\\u003e\"],\
             \"isLearner\":true,\"name\":\"m\\\"1\"}"
        );
        assert_eq!(decode_member(&member_value(&member())), Some(member()));
    }

    #[test]
    fn a_promotion_has_null_urls() {
        let promoted = Member { id: 7, ..Member::default() };
        let text = conf_change_context(&promoted, true);
        assert_eq!(text, "{\"id\":7,\"peerURLs\":null,\"isPromote\":true}");
        assert_eq!(decode_conf_change_context(&text), Some((promoted, true)));
    }

    #[test]
    fn conf_state_omits_empty_lists() {
        let state = ConfState { voters: vec![1, 2], learners: vec![] };
        let text = conf_state_value(&state);
        assert_eq!(text, "{\"voters\":[1,2],\"auto_leave\":false}");
        assert_eq!(decode_conf_state(&text), Some(state));
        assert_eq!(conf_state_value(&ConfState::default()), "{\"auto_leave\":false}");
    }

    #[test]
    fn downgrade_info_survives_a_round_trip() {
        let info = Downgrade { target_version: "3.6.0".into(), is_enabled: true };
        let text = downgrade_value(&info);
        assert_eq!(text, "{\"target-version\":\"3.6.0\",\"enabled\":true}");
        assert_eq!(decode_downgrade(&text), Some(info));
    }
}
