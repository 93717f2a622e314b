//! Tells member lists that have diverged from those that differ because of a change or a lag.

use std::collections::BTreeSet;

use proto::etcdserverpb::Member;

/// Three answers of one member, some time apart: its applied index, and the list that it had just afterwards.
pub(crate) type Samples<'a> = [(u64, &'a [Member]); 3];

/// Returns whether the lists have different voters or learners. An empty list is unknown.
pub fn differ(one: &[Member], other: &[Member]) -> bool {
    let roles = |list: &[Member]| -> BTreeSet<_> {
        list.iter().map(|member| (member.id, member.is_learner)).collect()
    };
    !one.is_empty() && !other.is_empty() && roles(one) != roles(other)
}

/// Returns whether two members had different lists at one applied index.
pub fn have_diverged(one: Samples<'_>, other: Samples<'_>) -> bool {
    // The first list may be newer than its index. So a steady list is known to hold only from the second index to the third.
    let is_steady = |samples: Samples<'_>| {
        samples.iter().all(|(_, list)| !list.is_empty() && !differ(list, samples[0].1))
    };
    let have_common_index = one[1].0.max(other[1].0).max(1) <= one[2].0.min(other[2].0);
    is_steady(one) && is_steady(other) && have_common_index && differ(one[2].1, other[2].1)
}

/// Returns the error for two members whose lists have diverged.
pub fn describe_difference(one: &str, other: &str) -> String {
    format!(
        "{one} and {other} have different member lists: run `member list` at each, and replace the one that differs from the majority of the voters"
    )
}
