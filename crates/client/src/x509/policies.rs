//! Certificate policies (RFC 5280 §6.1). They matter only if a certificate of the chain demands one.
//!
//! Any policy is good enough then. So the RFC's tree is not needed, only the policies that its lowest level expects.

use std::collections::BTreeSet;

use super::Certificate;

/// `anyPolicy`, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 32, 0];

type Set<'a> = BTreeSet<&'a [u8]>;

/// The extensions about policies. Limits count the certificates that may follow before they apply.
#[derive(Debug, Default)]
pub(super) struct Policies<'a> {
    pub(super) listed: Set<'a>,
    /// Pairs of a policy of the issuer and what it is called below.
    pub(super) mappings: Vec<(&'a [u8], &'a [u8])>,
    /// `requireExplicitPolicy`.
    pub(super) optional_for: Option<usize>,
    /// `inhibitPolicyMapping`.
    pub(super) mapping_for: Option<usize>,
    /// `inhibitAnyPolicy`.
    pub(super) any_for: Option<usize>,
}

/// Returns whether a chain, leaf first, has the policies that it demands. Those of its root do not count.
pub(super) fn hold(chain: &[&Certificate<'_>]) -> bool {
    let [leaf, intermediates @ .., _root] = chain else { return true };
    // `None` from the first certificate without policies on.
    let mut expected = Some(Set::from([ANY]));
    let (mut optional_for, mut mapping_for, mut any_for) = (usize::MAX, usize::MAX, usize::MAX);
    for certificate in intermediates.iter().rev() {
        let own = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;
        expected = own.valid(expected, any_for > 0 || is_self_issued);
        if let Some(valid) = &mut expected {
            if mapping_for > 0 && own.mappings.iter().any(|(from, to)| *from == ANY || *to == ANY) {
                return false;
            }
            own.map(valid, mapping_for > 0);
        }
        let lower = |left: usize, limit: Option<usize>| {
            left.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX))
        };
        optional_for = lower(optional_for, own.optional_for);
        mapping_for = lower(mapping_for, own.mapping_for);
        any_for = lower(any_for, own.any_for);
    }
    let own = &leaf.extensions.policies;
    let is_optional = optional_for > 1 && own.optional_for != Some(0);
    is_optional || own.valid(expected, any_for > 0).is_some_and(|valid| !valid.is_empty())
}

impl<'a> Policies<'a> {
    /// Returns the policies that hold for this certificate, of those that its issuer expects.
    fn valid(&self, expected: Option<Set<'a>>, allows_any: bool) -> Option<Set<'a>> {
        let expected = expected.filter(|_| !self.listed.is_empty())?;
        let is_expected = |policy: &&[u8]| expected.contains(policy) || expected.contains(ANY);
        let named = self.listed.iter().copied().filter(|policy| *policy != ANY);
        let mut valid: Set<'_> = named.filter(is_expected).collect();
        if allows_any && self.listed.contains(ANY) {
            valid.extend(expected);
        }
        Some(valid)
    }

    /// Replaces mapped policies with their names below this certificate, or drops them if mapping is not allowed.
    fn map(&self, valid: &mut Set<'a>, is_allowed: bool) {
        let applies = |from: &[u8]| is_allowed && (valid.contains(from) || valid.contains(ANY));
        let below: Set<'_> =
            self.mappings.iter().filter(|(from, _)| applies(from)).map(|(_, to)| *to).collect();
        for (from, _) in &self.mappings {
            valid.remove(from);
        }
        valid.extend(below);
    }
}
