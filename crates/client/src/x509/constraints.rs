//! Name constraints (RFC 5280 §4.2.1.10): the alternative names that certificates below a CA may have.
//!
//! As in Go, they do not apply to the subject, and a domain includes its subdomains for every kind of name.

use std::net::IpAddr;

use super::der::{Der, NESTED, SEQUENCE};
use super::names::{ADDRESS, EMAIL, HOST, Names, URI, address, ascii, is_domain, mailbox, parent};
use super::{Reason, Restriction};

const MALFORMED: Reason = Reason::Malformed("name constraints");

/// The extension `nameConstraints`.
#[derive(Debug)]
pub(super) struct Constraints<'a> {
    permitted: Subtrees<'a>,
    excluded: Subtrees<'a>,
}

#[derive(Debug, Default)]
struct Subtrees<'a> {
    hosts: Vec<&'a str>,
    ranges: Vec<Range>,
    /// Mailboxes, and domains without a local part.
    emails: Vec<(Option<&'a str>, &'a str)>,
    uris: Vec<&'a str>,
    has_other_kinds: bool,
}

/// A range of addresses.
#[derive(Debug, Clone, Copy)]
struct Range {
    base: IpAddr,
    mask: u128,
}

impl<'a> Constraints<'a> {
    pub(super) fn parse(mut value: Der<'a>) -> Result<Self, Reason> {
        let mut fields = value.take(SEQUENCE).ok_or(MALFORMED)?;
        let permitted = fields.optional(NESTED).ok_or(MALFORMED)?;
        let excluded = fields.optional(NESTED + 1).ok_or(MALFORMED)?;
        if !value.is_empty() || !fields.is_empty() || (permitted.is_empty() && excluded.is_empty())
        {
            return Err(MALFORMED);
        }
        Ok(Self { permitted: Subtrees::parse(permitted)?, excluded: Subtrees::parse(excluded)? })
    }

    /// Returns whether all constraints are about kinds of names that are checked.
    pub(super) fn is_understood(&self) -> bool {
        !self.permitted.has_other_kinds && !self.excluded.has_other_kinds
    }

    /// Returns the number of comparisons that one name may take.
    pub(super) fn len(&self) -> usize {
        let len =
            |of: &Subtrees<'_>| of.hosts.len() + of.ranges.len() + of.emails.len() + of.uris.len();
        len(&self.permitted) + len(&self.excluded)
    }

    /// Refuses names that are not permitted, are excluded, or cannot be compared.
    pub(super) fn check(&self, names: &Names<'_>) -> Result<(), Reason> {
        let Self { permitted, excluded } = self;
        let require = |holds: bool, name: &dyn ToString| {
            if holds { Ok(()) } else { Err(Reason::Constraint(name.to_string())) }
        };
        let allow_domain = |permitted: &[&str], excluded: &[&str], name: &str| {
            is_domain(name)
                && permit(permitted, |domain| contains(domain, name))
                && !excluded.iter().any(|domain| overlaps(domain, name))
        };
        for host in &names.hosts {
            require(allow_domain(&permitted.hosts, &excluded.hosts, host), host)?;
        }
        for (uri, host) in &names.uris {
            let is_name =
                !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err();
            require(is_name && allow_domain(&permitted.uris, &excluded.uris, host), uri)?;
        }
        for email in &names.emails {
            let (local, host) = mailbox(email)?;
            let meets =
                |constraint: &(Option<&str>, &str), test: fn(&str, &str) -> bool| match *constraint
                {
                    (Some(own), domain) => own == local && domain.eq_ignore_ascii_case(host),
                    (None, domain) => test(domain, host),
                };
            let is_excluded = excluded.emails.iter().any(|each| meets(each, overlaps));
            require(
                permit(&permitted.emails, |each| meets(each, contains)) && !is_excluded,
                email,
            )?;
        }
        for address in &names.addresses {
            if self.is_ambiguous_for(*address) {
                return Err(Restriction::Range.into());
            }
            let is_excluded = excluded.ranges.iter().any(|range| range.contains(*address));
            require(
                permit(&permitted.ranges, |range| range.contains(*address)) && !is_excluded,
                address,
            )?;
        }
        Ok(())
    }

    /// Returns whether IPv4 is written as IPv6, or one of several ranges has bits beyond its mask. Go's results then
    /// follow from how it sorts ranges.
    fn is_ambiguous_for(&self, address: IpAddr) -> bool {
        let is_mapped = |address: IpAddr| address != address.to_canonical();
        [&self.permitted.ranges, &self.excluded.ranges].into_iter().any(|ranges| {
            let family = || ranges.iter().filter(|range| range.base.is_ipv4() == address.is_ipv4());
            (!ranges.is_empty() && is_mapped(address))
                || family().any(|range| is_mapped(range.base))
                || (family().count() > 1
                    && family().any(|range| bits(range.base) & !range.mask != 0))
        })
    }
}

impl<'a> Subtrees<'a> {
    fn parse(list: Der<'a>) -> Result<Self, Reason> {
        let mut subtrees = Self::default();
        for (tag, bytes) in list.list(|list| list.take(SEQUENCE)?.any()).ok_or(MALFORMED)? {
            let is_valid =
                |text: &&str| *text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
            let domain = ascii(bytes).filter(is_valid).ok_or(MALFORMED);
            match tag {
                HOST => subtrees.hosts.push(domain?),
                ADDRESS => subtrees.ranges.push(Range::parse(bytes).ok_or(MALFORMED)?),
                EMAIL if bytes.contains(&b'@') => {
                    let (local, domain) = mailbox(ascii(bytes).ok_or(MALFORMED)?)?;
                    subtrees.emails.push((Some(local), domain));
                }
                EMAIL => subtrees.emails.push((None, domain?)),
                URI if domain.as_ref().is_ok_and(|text| text.parse::<IpAddr>().is_ok()) => {
                    return Err(MALFORMED);
                }
                URI => subtrees.uris.push(domain?),
                _ => subtrees.has_other_kinds = true,
            }
        }
        Ok(subtrees)
    }
}

impl Range {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (base, mask) = bytes.split_at(bytes.len() / 2);
        let (base, mask) = (address(base)?, bits(address(mask)?));
        (mask.leading_ones() == mask.count_ones()).then_some(Self { base, mask })
    }

    fn contains(self, address: IpAddr) -> bool {
        self.base.is_ipv4() == address.is_ipv4()
            && (bits(self.base) ^ bits(address)) & self.mask == 0
    }
}

/// Returns the bits of an address, from the highest one on.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns whether a name is permitted. Without constraints of its kind, every name is.
fn permit<T>(permitted: &[T], contains: impl Fn(&T) -> bool) -> bool {
    permitted.is_empty() || permitted.iter().any(contains)
}

/// Returns whether `name` is in `domain`. A domain that begins with a dot has only its subdomains.
fn contains(domain: &str, name: &str) -> bool {
    let Some(start) = name.len().checked_sub(domain.len()) else { return false };
    let (labels, end) = name.split_at(start);
    let is_boundary = domain.starts_with('.') || labels.is_empty() || labels.ends_with('.');
    domain.is_empty() || (is_boundary && end.eq_ignore_ascii_case(domain))
}

/// Returns whether `name` is in `domain`, or is a wildcard that may stand for it.
fn overlaps(domain: &str, name: &str) -> bool {
    let parents = parent(domain).zip(parent(name)).filter(|_| name.starts_with('*'));
    contains(domain, name) || parents.is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
}
