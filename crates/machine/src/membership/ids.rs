//! Computes ids with SHA-1, like etcd: every member of a new cluster computes the same ones.

use sha1::{Digest, Sha1};

/// Returns the id of an initial member.
pub fn initial_member_id(peer_urls: &[String], cluster_token: &str) -> u64 {
    digest_id(&hash_urls(peer_urls, cluster_token))
}

/// Returns the id of a member that is added at `unix_seconds` by the clock of the adding member.
pub fn added_member_id(peer_urls: &[String], unix_seconds: i64) -> u64 {
    digest_id(&hash_urls(peer_urls, &unix_seconds.to_string()))
}

/// Makes an id of the upper half of `random` whose learner promotes itself when it is ready.
///
/// The mark is in the id because etcd and earlier releases keep that in their snapshots, and drop any further field of a member.
pub fn self_promoting_id(random: u64) -> u64 {
    let upper = random >> 32;
    upper << 32 | digest_id(format!("promote {upper}").as_bytes()) >> 32
}

/// Returns whether the learner `id` promotes itself. One of four billion other ids does so by chance.
pub fn is_self_promoting(id: u64) -> bool {
    id == self_promoting_id(id)
}

/// Returns the id of a new cluster with `member_ids`.
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut sorted = member_ids.to_vec();
    sorted.sort_unstable();
    let bytes: Vec<u8> = sorted.iter().flat_map(|id| id.to_be_bytes()).collect();
    digest_id(&bytes)
}

fn hash_urls(peer_urls: &[String], suffix: &str) -> Vec<u8> {
    let mut sorted = peer_urls.to_vec();
    sorted.sort_unstable();
    let mut text = sorted.concat();
    text.push_str(suffix);
    text.into_bytes()
}

fn digest_id(bytes: &[u8]) -> u64 {
    let digest = Sha1::digest(bytes);
    digest.iter().take(8).fold(0, |id, &byte| id << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_single_member_has_the_known_ids() {
        let member = initial_member_id(&["http://localhost:2380".into()], "etcd-cluster");
        assert_eq!(format!("{member:x}"), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id(&[member])), "cdf818194e3a8c32");
    }

    #[test]
    fn the_mark_of_a_learner_that_promotes_itself_never_changes() {
        assert_eq!(self_promoting_id(0x1234_5678_0000_0000), 0x1234_5678_4acc_d416);
        assert!(
            is_self_promoting(0x1234_5678_4acc_d416)
                && !is_self_promoting(0x1234_5678_4acc_d416 + 1)
        );
    }

    #[test]
    fn order_does_not_matter() {
        let (a, b) = ("http://a:1".to_owned(), "http://b:1".to_owned());
        assert_eq!(
            initial_member_id(&[a.clone(), b.clone()], "t"),
            initial_member_id(&[b, a], "t")
        );
        assert_eq!(cluster_id(&[1, 2]), cluster_id(&[2, 1]));
    }
}
