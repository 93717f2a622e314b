//! Checks entries that another member proposes through this one. An entry that cannot be applied
//! stops every member that gets it, and some stop members that are an etcd, so the leader refuses
//! them.

use prost::Message as _;
use proto::raftpb::{self, EntryType};
use proto::url::{Url, UrlError};

use crate::changed_keys::changes_a_key_twice;
use crate::command::{self, Command, Request, decode_conf_change};
use crate::fault::EntryFault;
use crate::membership::{Membership, MembershipChange, Version};
use crate::nesting::ETCD_TXN_LEVELS_MAX;

/// Returns why an entry cannot be proposed. The membership may change before the entry is applied:
/// the attributes of a removed member are accepted, and a member that is not known here yet has to
/// propose them again.
pub(crate) fn check(
    entry: &raftpb::Entry,
    membership: &Membership,
    server_version: Version,
) -> Result<(), EntryFault> {
    match entry.r#type() {
        EntryType::EntryNormal => check_request(entry, membership, server_version),
        EntryType::EntryConfChange => {
            let change = raftpb::ConfChange::decode(entry.data.clone())
                .map_err(EntryFault::no_conf_change)?;
            check_change(&decode_conf_change(&change)?, membership)
        }
        EntryType::EntryConfChangeV2 => Err(EntryFault::ConfChangeType(entry.r#type)),
    }
}

fn check_change(change: &MembershipChange, membership: &Membership) -> Result<(), EntryFault> {
    match change {
        MembershipChange::Remove(id) if membership.is_last_voter(*id) => Err(EntryFault::LastVoter),
        MembershipChange::Remove(_) | MembershipChange::Promote(_) => Ok(()),
        // A repair removes a member, and adds a learner with the old URLs, which may fail the
        // strict check. Dropping that entry would leave the cluster without the member.
        MembershipChange::Add(member) if member.is_learner => {
            check_urls(&member.peer_urls, Url::parse)
        }
        MembershipChange::Add(member) => check_urls(&member.peer_urls, Url::parse_strict),
        MembershipChange::Update { peer_urls, .. } => check_urls(peer_urls, Url::parse_strict),
    }
}

fn check_urls(urls: &[String], parse: fn(&str) -> Result<Url, UrlError>) -> Result<(), EntryFault> {
    if urls.is_empty() || urls.iter().any(|url| parse(url).is_err()) {
        let reason = "they cannot parse its peer URLs";
        return Err(EntryFault::Harmful { request: "a membership change", reason });
    }
    Ok(())
}

fn check_request(
    entry: &raftpb::Entry,
    membership: &Membership,
    server_version: Version,
) -> Result<(), EntryFault> {
    // Only a new leader appends an empty entry.
    if entry.data.is_empty() {
        return Err(EntryFault::NoRequestId);
    }
    let Request { kind, command, .. } = command::decode(&entry.data)?;
    if !command::decodes_at_etcd(&entry.data) {
        let reason = "they cannot decode all of it";
        return Err(EntryFault::Harmful { request: kind.name(), reason });
    }
    match command {
        Command::Attributes { id, .. } => {
            if membership.member(id).is_none() && !membership.is_removed(id) {
                return Err(EntryFault::UnknownMember { id });
            }
        }
        Command::ClusterVersion { version } | Command::Downgrade { is_enabled: true, version } => {
            let parsed = Version::parse_strict(&version);
            if !parsed.is_ok_and(|parsed| parsed <= server_version) {
                return Err(EntryFault::ClusterVersion { version });
            }
        }
        Command::Txn(txn) if changes_a_key_twice(&txn) => return Err(EntryFault::KeyTwice),
        Command::DeepTxn(txn) if txn.levels().any(changes_a_key_twice) => {
            return Err(EntryFault::KeyTwice);
        }
        Command::DeepTxn(txn) if txn.depth() > ETCD_TXN_LEVELS_MAX => {
            let reason = "it is nested too deep for them";
            return Err(EntryFault::Harmful { request: "txn", reason });
        }
        Command::Auth(request) if request.adds_too_long_name() => {
            let reason = "its name is too long for them";
            return Err(EntryFault::Harmful { request: kind.name(), reason });
        }
        Command::Auth(_)
        | Command::DeepTxn(_)
        | Command::NoOp
        | Command::Downgrade { .. }
        | Command::Range(_)
        | Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compaction { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::etcdserverpb::request_op::Request as Op;
    use proto::etcdserverpb::{
        self as pb, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest,
    };
    use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};

    use super::*;
    use crate::Options;
    use crate::tests::lab::{Lab, nested_txn};

    fn request(fill: impl FnOnce(&mut InternalRaftRequest)) -> raftpb::Entry {
        let mut request = InternalRaftRequest { id: 1, ..InternalRaftRequest::default() };
        fill(&mut request);
        raftpb::Entry { data: request.encode_to_vec().into(), ..raftpb::Entry::default() }
    }

    fn version(text: &str) -> raftpb::Entry {
        request(|request| {
            let set = ClusterVersionSetRequest { ver: text.to_owned() };
            request.cluster_version_set = Some(set);
        })
    }

    #[test]
    fn a_transaction_that_harms_members_of_etcd_is_not_proposed() {
        let lab = Lab::new(Options::default());
        let check = |put_key: &'static str| {
            let put = PutRequest { key: put_key.into(), ..PutRequest::default() };
            let (key, range_end) = ("b".into(), "\0".into());
            let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
            let ops = [Op::RequestDeleteRange(delete), Op::RequestPut(put)];
            let success = ops.map(|op| RequestOp { request: Some(op) }).into();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            lab.machine.check_proposed(&request(|request| request.txn = Some(txn)))
        };
        assert_eq!(check("a"), Ok(()));
        assert_eq!(check("c"), Err(EntryFault::KeyTwice));
    }

    #[test]
    fn what_no_member_could_apply_is_not_proposed() {
        let lab = Lab::new(Options { server_version: Version::new(3, 7, 1), ..Options::default() });
        let check = |entry: &raftpb::Entry| lab.machine.check_proposed(entry);
        let put = request(|request| request.put = Some(PutRequest::default()));
        assert_eq!(check(&put), Ok(()));
        assert_eq!(check(&version("3.6.0")), Ok(()));
        for text in ["3.99.0", "new", "3.6.0-?"] {
            let version_fault = EntryFault::ClusterVersion { version: text.to_owned() };
            assert_eq!(check(&version(text)), Err(version_fault));
        }
        let attributes = request(|request| {
            request.cluster_member_attr_set = Some(ClusterMemberAttrSetRequest {
                member_id: 0xbad,
                member_attributes: Some(Attributes::default()),
            });
        });
        assert_eq!(check(&attributes), Err(EntryFault::UnknownMember { id: 0xbad }));
        assert_eq!(check(&request(|_| {})), Err(EntryFault::UnknownRequest { field: 0 }));
        for data in [&b""[..], b"\xff\xff\xff", b"garbage"] {
            let data = Bytes::from_static(data);
            check(&raftpb::Entry { data, ..raftpb::Entry::default() }).expect_err("no request");
        }
        for (kind, data) in [(1, &b"\xff"[..]), (1, b"\x10\x00"), (2, b"")] {
            let data = Bytes::from_static(data);
            let change = raftpb::Entry { r#type: kind, data, ..raftpb::Entry::default() };
            check(&change).expect_err("no conf change");
        }
    }

    #[test]
    fn what_only_an_etcd_decodes_has_to_be_valid_too() {
        let lab = Lab::new(Options::default());
        let check = |appended: &[u8]| {
            let put = request(|request| request.put = Some(PutRequest::default()));
            let data = [&put.data[..], appended].concat().into();
            lab.machine.check_proposed(&raftpb::Entry { data, ..raftpb::Entry::default() })
        };
        // A header (field 100) with the user name "a", then with one that is not UTF-8.
        assert_eq!(check(b"\xa2\x06\x03\x12\x01a"), Ok(()));
        check(b"\xa2\x06\x03\x12\x01\xff").expect_err("the user name is not text");
        // A transaction, which is ignored beside the put.
        check(b"\x32\x01\xff").expect_err("the second payload does not decode");
    }

    #[test]
    fn what_an_etcd_follower_asks_for_is_proposed_unless_it_would_stop_etcds() {
        let lab = Lab::new(Options::default());
        let check = |entry: &raftpb::Entry| lab.machine.check_proposed(entry);
        let named = |bytes| {
            let user =
                Some(pb::AuthUserAddRequest { name: "n".repeat(bytes), ..Default::default() });
            let role = Some(pb::AuthRoleAddRequest { name: "n".repeat(bytes) });
            [
                request(|request| request.auth_user_add = user),
                request(|request| request.auth_role_add = role),
            ]
        };
        assert!(named(32768).iter().all(|entry| check(entry).is_ok()));
        assert!(named(32769).iter().all(|entry| check(entry).is_err()));
        let status = request(|request| request.auth_status = Some(pb::AuthStatusRequest {}));
        assert_eq!(check(&status), Ok(()));
        let enable = request(|request| request.auth_enable = Some(pb::AuthEnableRequest {}));
        assert_eq!(check(&enable), Ok(()));
        let deep = |levels| raftpb::Entry { data: nested_txn(levels), ..Default::default() };
        assert_eq!(check(&deep(4999)), Ok(()));
        check(&deep(5000)).expect_err("etcd 3.7 cannot decode it");
    }

    #[test]
    fn peer_urls_that_crash_etcd_are_not_proposed() {
        use raftpb::ConfChangeType::{
            ConfChangeAddLearnerNode, ConfChangeAddNode, ConfChangeUpdateNode,
        };
        let lab = Lab::new(Options::default());
        let is_accepted = |kind: raftpb::ConfChangeType, urls: &str| {
            let context = format!(r#"{{"id":9,"peerURLs":{urls}}}"#).into();
            let change = raftpb::ConfChange { id: 1, r#type: kind.into(), node_id: 9, context };
            let entry = raftpb::Entry {
                r#type: EntryType::EntryConfChange.into(),
                data: change.encode_to_vec().into(),
                ..raftpb::Entry::default()
            };
            lab.machine.check_proposed(&entry).is_ok()
        };
        for kind in [ConfChangeAddNode, ConfChangeAddLearnerNode, ConfChangeUpdateNode] {
            assert!(is_accepted(kind, r#"["http://a:1"]"#));
            for urls in ["null", "[]", r#"["a:1"]"#, r#"["http://a:1","http://b:1/"]"#] {
                assert!(!is_accepted(kind, urls), "{kind:?} {urls}");
            }
            let may_be_repair = kind == ConfChangeAddLearnerNode;
            assert_eq!(is_accepted(kind, r#"["http://[10.0.0.4]:1"]"#), may_be_repair);
        }
    }
}
