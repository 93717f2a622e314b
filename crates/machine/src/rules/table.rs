//! All rules with limits, in a tree of segments. Finding the rules of a key takes a step for each
//! segment of the key, however many rules there are.

use std::collections::BTreeMap;

use super::pattern::{STAR, is_name, next_segment};
use super::{Limits, Pattern};

/// The limits of each prefix that matches a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The pattern.
    pub pattern: Pattern,
    /// The limits.
    pub limits: Limits,
}

/// Rules with different patterns.
#[derive(Debug, Default)]
pub struct LimitTable {
    rules: Vec<Rule>,
    root: Node,
}

#[derive(Debug, Default)]
struct Node {
    /// The position of the rule whose pattern ends here.
    rule: Option<usize>,
    named: BTreeMap<Box<[u8]>, Self>,
    any: Option<Box<Self>>,
}

impl LimitTable {
    /// Makes the table. The rules keep their order.
    pub fn new(rules: Vec<Rule>) -> Self {
        let mut root = Node::default();
        for (position, rule) in rules.iter().enumerate() {
            let mut node = &mut root;
            for segment in rule.pattern.segments() {
                node = if segment == STAR {
                    node.any.get_or_insert_default()
                } else {
                    node.named.entry(segment.into()).or_default()
                };
            }
            assert!(node.rule.replace(position).is_none(), "a pattern has one rule");
        }
        Self { rules, root }
    }

    /// Returns all rules.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Calls `visit` with the position of each rule that covers `key`, and the matching prefix.
    pub(crate) fn each_match<'a>(&self, key: &'a [u8], visit: &mut impl FnMut(usize, &'a [u8])) {
        self.root.each_match(key, 0, visit);
    }

    /// Returns the limits of exactly `prefix`. If several patterns match, each limit comes from
    /// the one with the fewest stars that sets the limit. So a rule that gives `/t/big/` more
    /// bytes leaves the limit of keys to `/t/*/`.
    pub fn limits_of(&self, prefix: &[u8]) -> Limits {
        let (mut bytes, mut keys) = (None, None);
        self.each_match(prefix, &mut |position, matched| {
            if matched.len() == prefix.len() {
                let Rule { pattern, limits } = &self.rules[position];
                let stars = pattern.segments().filter(|segment| *segment == STAR).count();
                // Among equals, the lower limit wins.
                bytes = limits.bytes.map(|limit| (stars, limit)).into_iter().chain(bytes).min();
                keys = limits.keys.map(|limit| (stars, limit)).into_iter().chain(keys).min();
            }
        });
        Limits { bytes: bytes.map(|(_, limit)| limit), keys: keys.map(|(_, limit)| limit) }
    }
}

impl Node {
    fn each_match<'a>(&self, key: &'a [u8], len: usize, visit: &mut impl FnMut(usize, &'a [u8])) {
        if let Some(position) = self.rule {
            visit(position, &key[..len]);
        }
        if self.named.is_empty() && self.any.is_none() {
            return;
        }
        let Some(segment) = next_segment(key, len) else { return };
        let any = self.any.as_deref().filter(|_| is_name(segment));
        for next in self.named.get(segment).into_iter().chain(any) {
            next.each_match(key, len + segment.len(), visit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_rules_all_match_and_fewer_stars_win() {
        let rule = |pattern: &str, bytes, keys| Rule {
            pattern: Pattern::parse(pattern.as_bytes()).unwrap(),
            limits: Limits { bytes, keys },
        };
        let table = LimitTable::new(vec![
            rule("/t/*/", Some(10), Some(1)),
            rule("/t/big/", Some(99), None),
            rule("/t/*/*/", Some(5), None),
        ]);
        let mut prefixes = Vec::new();
        table.each_match(b"/t/big/pods/a", &mut |_, prefix| prefixes.push(prefix));
        assert_eq!(prefixes, [&b"/t/big/"[..], b"/t/big/", b"/t/big/pods/"]);
        assert_eq!(table.limits_of(b"/t/big/"), Limits { bytes: Some(99), keys: Some(1) });
        assert_eq!(table.limits_of(b"/t/a/"), Limits { bytes: Some(10), keys: Some(1) });
        assert_eq!(table.limits_of(b"/t/a/pods/"), Limits { bytes: Some(5), keys: None });
        assert_eq!(table.limits_of(b"/t/"), Limits::default());
    }
}
