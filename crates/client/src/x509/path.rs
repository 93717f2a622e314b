//! Finds a chain from a certificate to a trusted one, and checks it. Trusted certificates are checked like all others.

use std::collections::{BTreeMap, BTreeSet};

use super::{Certificate, Reason, Refusal, Restriction, policies};

/// Possible issuers that are tried for one certificate and its CAs. Each may take the check of a signature.
const ISSUERS_MAX: usize = 100;
/// Comparisons of a name with a name constraint.
const COMPARISONS_MAX: usize = 250_000;

/// `anyExtendedKeyUsage`, 2.5.29.37.0.
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];

/// What a certificate is shown for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// By the side that accepts a connection.
    Server,
    /// By the side that opens it.
    Client,
}

/// The trusted certificates. A CA among them vouches for what it signs, any other one only for itself.
#[derive(Debug, Default)]
pub struct Roots {
    by_subject: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
}

impl Roots {
    /// Trusts a certificate, if it can be read.
    pub fn add(&mut self, der: &[u8]) -> Result<(), Reason> {
        let subject = Certificate::parse(der)?.subject.to_vec();
        self.by_subject.entry(subject).or_default().insert(der.to_vec());
        Ok(())
    }

    /// Returns whether nothing is trusted.
    pub fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    /// Returns the trusted certificates, as DER.
    pub fn certificates(&self) -> impl Iterator<Item = &[u8]> {
        self.by_subject.values().flatten().map(Vec::as_slice)
    }

    /// Returns the distinct subjects, as DER.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.by_subject.keys().map(Vec::as_slice)
    }

    /// Verifies `leaf` at `now`. `others` may serve as intermediate CAs, in any order. Returns the last second at which
    /// the result holds. Times are seconds since 1970.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate<'_>,
        others: &[Certificate<'_>],
        purpose: Purpose,
        now: i64,
    ) -> Result<i64, Refusal> {
        check_alone(leaf, now)
            .and_then(|()| leaf.key.check_length())
            .map_err(|r| leaf.refused(r))?;
        let distinct: BTreeMap<_, _> = others.iter().map(|other| (other.der, other)).collect();
        let mut search = Search {
            roots: self,
            others: &distinct.into_values().collect::<Vec<_>>(),
            purpose,
            now,
            issuers: 0,
            comparisons: 0,
            outcome: Err(leaf.refused(Reason::UnknownAuthority)),
        };
        if self.named(leaf.subject).any(|root| root == leaf.der) {
            return search.check_chain(&[leaf]);
        }
        search.extend(&[leaf]).map_err(|limit| leaf.refused(limit.into()))?;
        search.outcome
    }

    fn named(&self, subject: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.by_subject.get(subject).into_iter().flatten().map(Vec::as_slice)
    }
}

/// A search through all chains. It does not stop at the first valid one: another may last longer, and whether the
/// search ends within its limit must not depend on the order of the certificates.
struct Search<'a> {
    roots: &'a Roots,
    others: &'a [&'a Certificate<'a>],
    purpose: Purpose,
    now: i64,
    issuers: usize,
    comparisons: usize,
    /// The end of the valid chain that lasts longest, or the most telling refusal.
    outcome: Result<i64, Refusal>,
}

impl Search<'_> {
    /// Tries every issuer of the last certificate of `chain`.
    fn extend(&mut self, chain: &[&Certificate<'_>]) -> Result<(), Restriction> {
        let wanted = chain[chain.len() - 1].issuer;
        let (roots, others) = (self.roots, self.others);
        for root in roots.named(wanted).filter_map(|der| Certificate::parse(der).ok()) {
            if self.links(chain, &root, !root.has_version_3)? {
                let outcome = self.check_chain(&[chain, &[&root]].concat());
                self.record(outcome);
            }
        }
        for other in others.iter().filter(|other| other.subject == wanted) {
            if self.links(chain, other, false)? {
                self.extend(&[chain, &[other]].concat())?;
            }
        }
        Ok(())
    }

    /// Returns whether `issuer` continues `chain`. An old root has no extensions that could say that it is a CA.
    fn links(
        &mut self,
        chain: &[&Certificate<'_>],
        issuer: &Certificate<'_>,
        is_old_root: bool,
    ) -> Result<bool, Restriction> {
        self.issuers += 1;
        if self.issuers > ISSUERS_MAX {
            return Err(Restriction::Work);
        }
        let own = &issuer.extensions;
        let names = own.names.der;
        let twins = chain
            .iter()
            .filter(|earlier| (earlier.subject, earlier.key) == (issuer.subject, issuer.key));
        // Go stops looking at a twin that differs in having alternative names at all. It may then spend its whole limit
        // on a loop and refuse, so this search has to do so, too.
        let is_loop = twins
            .map(|twin| twin.extensions.names.der)
            .take_while(|earlier| earlier.is_empty() == names.is_empty())
            .any(|earlier| earlier == names);
        if is_loop {
            return Ok(false);
        }
        let signed = chain[chain.len() - 1];
        let checked = signed.check_signature(issuer).and_then(|()| {
            if !(own.is_ca || is_old_root) || own.forbids_signing {
                return Err(Reason::NoAuthority);
            }
            if own.path_length_max.is_some_and(|max| chain.len() - 1 > max) {
                return Err(Reason::PathLength);
            }
            check_alone(issuer, self.now)
        });
        let Err(reason) = checked else { return Ok(true) };
        self.record(Err(match reason {
            Reason::Algorithm => signed.refused(reason),
            _ => issuer.refused_as_issuer(reason),
        }));
        Ok(false)
    }

    /// Checks what concerns a chain as a whole, and returns its end.
    fn check_chain(&mut self, chain: &[&Certificate<'_>]) -> Result<i64, Refusal> {
        // 1.3.6.1.5.5.7.3.1 and 2.
        let (name, oid): (_, &[u8]) = match self.purpose {
            Purpose::Server => ("serverAuth", &[0x2b, 6, 1, 5, 5, 7, 3, 1]),
            Purpose::Client => ("clientAuth", &[0x2b, 6, 1, 5, 5, 7, 3, 2]),
        };
        for (depth, certificate) in chain.iter().enumerate() {
            let refused = |reason| match depth {
                0 => certificate.refused(reason),
                _ => certificate.refused_as_issuer(reason),
            };
            let purposes = &certificate.extensions.purposes;
            if !(purposes.is_empty() || purposes.contains(&oid) || purposes.contains(&ANY_PURPOSE))
            {
                return Err(refused(Reason::Purpose(name)));
            }
            let Some(constraints) = &certificate.extensions.constraints else { continue };
            for names in chain[..depth].iter().map(|below| &below.extensions.names) {
                self.comparisons = self.comparisons.saturating_add(names.len() * constraints.len());
                if self.comparisons > COMPARISONS_MAX {
                    return Err(refused(Restriction::Work.into()));
                }
                constraints.check(names).map_err(refused)?;
            }
        }
        if !policies::hold(chain) {
            return Err(chain[0].refused(Reason::Policies));
        }
        Ok(chain.iter().map(|certificate| certificate.not_after).fold(i64::MAX, i64::min))
    }

    fn record(&mut self, outcome: Result<i64, Refusal>) {
        let rank = |outcome: &Result<i64, Refusal>| match outcome.as_ref().map_err(|r| &r.reason) {
            Err(Reason::UnknownAuthority) => (0, 0),
            Err(Reason::WrongSignature) => (1, 0),
            Err(Reason::Restricted(_)) => (3, 0),
            Err(_) => (2, 0),
            Ok(end) => (4, *end),
        };
        if rank(&outcome) > rank(&self.outcome) {
            self.outcome = outcome;
        }
    }
}

fn check_alone(certificate: &Certificate<'_>, now: i64) -> Result<(), Reason> {
    if certificate.extensions.has_unknown_critical {
        return Err(Reason::CriticalExtension);
    }
    certificate.check_dates(now)
}
