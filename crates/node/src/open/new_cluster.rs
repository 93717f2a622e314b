//! The first log of a new member. All members of a new cluster derive the same ids and entries from its configuration.

use bytes::Bytes;
use machine::membership::{Member, cluster_id, initial_member_id};
use machine::schema;
use prost::Message as _;
use proto::raftpb;
use storage::LogPosition;

use super::StartError;
use crate::Identity;
use crate::config::{Bootstrap, InitialMember};

/// The term of the entries that create a cluster.
pub(super) const BOOTSTRAP_TERM: u64 = 1;

/// The encoded field `id` of a membership change, if it is 0.
const ZERO_ID: &[u8] = b"\x08\x00";

/// The identity of a member in a new cluster, all members by id, and the first entries of its log.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NewCluster {
    pub(super) identity: Identity,
    pub(super) members: Vec<Member>,
    /// They add the members one by one.
    pub(super) entries: Vec<raftpb::Entry>,
}

impl Bootstrap {
    /// Returns the ids that the member `name` gets in this new cluster.
    pub fn identity(&self, name: &str) -> Result<Identity, StartError> {
        Ok(NewCluster::new(self, name)?.identity)
    }
}

impl NewCluster {
    /// Derives the cluster from its configuration, for the member `name`.
    pub(super) fn new(bootstrap: &Bootstrap, name: &str) -> Result<Self, StartError> {
        let member = |initial: &InitialMember| {
            let mut peer_urls = initial.peer_urls.clone();
            peer_urls.sort_unstable();
            let id = initial_member_id(&peer_urls, &bootstrap.cluster_token);
            Member { id, peer_urls, name: initial.name.clone(), ..Member::default() }
        };
        let mut members: Vec<Member> = bootstrap.members.iter().map(member).collect();
        members.sort_by_key(|member| member.id);
        if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(StartError::EqualMembers { peer_urls: pair[0].peer_urls.join(",") });
        }
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        let Some(own) = members.iter().find(|member| member.name == name) else {
            return Err(StartError::NotInCluster { name: name.to_owned() });
        };
        let identity = Identity { member: own.id, cluster: cluster_id(&ids) };
        let entries = (1..).zip(&members).map(|(index, member)| {
            let context = schema::conf_change_context(member, false);
            let kind = raftpb::ConfChangeType::ConfChangeAddNode;
            change_entry(kind, LogPosition { index, term: BOOTSTRAP_TERM }, member.id, context)
        });
        let entries = entries.collect();
        Ok(Self { identity, members, entries })
    }

    /// Returns the hard state that commits the first entries.
    pub(super) fn hard_state(&self) -> raftpb::HardState {
        raftpb::HardState { term: BOOTSTRAP_TERM, vote: 0, commit: self.entries.len() as u64 }
    }
}

/// Returns an entry with a membership change that no caller waits for.
pub(super) fn change_entry(
    kind: raftpb::ConfChangeType,
    position: LogPosition,
    node_id: u64,
    context: Bytes,
) -> raftpb::Entry {
    let change = raftpb::ConfChange { id: 0, r#type: kind.into(), node_id, context };
    // etcd 3.7 omits the ID, and founders should write the same bytes.
    let encoded = change.encode_to_vec();
    let data = encoded.strip_prefix(ZERO_ID).expect("the ID is the first field, and required");
    raftpb::Entry {
        r#type: raftpb::EntryType::EntryConfChange.into(),
        term: position.term,
        index: position.index,
        data: Bytes::copy_from_slice(data),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bootstrap(members: &[(&str, &str)]) -> Bootstrap {
        let members = members
            .iter()
            .map(|(name, url)| InitialMember {
                name: (*name).to_owned(),
                peer_urls: vec![(*url).to_owned()],
            })
            .collect();
        Bootstrap { members, cluster_token: "etcd-cluster".to_owned(), joins: None }
    }

    #[test]
    fn all_members_derive_the_same_cluster() {
        let a = bootstrap(&[("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380")]);
        let b = bootstrap(&[("b", "http://10.0.0.2:2380"), ("a", "http://10.0.0.1:2380")]);
        let (a, b) = (NewCluster::new(&a, "a").expect("in"), NewCluster::new(&b, "b").expect("in"));
        assert_eq!((a.identity.cluster, &a.entries), (b.identity.cluster, &b.entries));
        assert_ne!(a.identity.member, b.identity.member);
        assert_eq!(a.entries.iter().map(|entry| entry.index).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn the_first_entry_is_equal_to_etcds() {
        let default = bootstrap(&[("default", "http://localhost:2380")]);
        let new = NewCluster::new(&default, "default").expect("in");
        assert_eq!(format!("{:x}", new.identity.member), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", new.identity.cluster), "cdf818194e3a8c32");
        assert!(new.entries[0].data.starts_with(b"\x10\x00\x18"), "type and member, but no ID");
        let change = raftpb::ConfChange::decode(new.entries[0].data.clone()).expect("decodes");
        assert_eq!(
            String::from_utf8_lossy(&change.context),
            r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default"}"#
        );
    }

    #[test]
    fn invalid_clusters_are_refused() {
        let cluster = bootstrap(&[("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.1:2380")]);
        assert!(matches!(NewCluster::new(&cluster, "a"), Err(StartError::EqualMembers { .. })));
        let cluster = bootstrap(&[("a", "http://10.0.0.1:2380")]);
        assert!(matches!(NewCluster::new(&cluster, "b"), Err(StartError::NotInCluster { .. })));
    }
}
