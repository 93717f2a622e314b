//! The order that an appended item gives to a sorted list in etcd.
//!
//! etcd sorts a role's permissions after each addition, with an unstable sort: the pattern-defeating quicksort of Orson
//! Peters, with the parameters of Go's library. The order of equal keys decides what later grants change, so it is replicated state. For a sorted list with one
//! more item, that sort is a stable insertion, except at the lengths of [`SHUFFLED`]. This module covers those lengths only.
//!
//! Every choice here changes results. `interop/migration/beside` compares them with a running etcd.

use std::ops::Range;

/// The lengths at which items with equal keys may change places.
const SHUFFLED: Range<usize> = 13..50;

/// Sorts `list`, which is sorted except for its last item.
pub(super) fn settle_last<T>(list: &mut [T], key: impl Fn(&T) -> &[u8] + Copy) {
    if !SHUFFLED.contains(&list.len()) {
        list.sort_by(|one, other| key(one).cmp(key(other)));
        return;
    }
    let scatters_left = list.len().ilog2() + 1;
    let mut open = vec![Part { places: 0..list.len(), origin: Origin::Calm, scatters_left }];
    while let Some(part) = open.pop() {
        open.extend(part.divide(list, key));
    }
}

/// Places that hold the right items, perhaps in the wrong order.
struct Part {
    places: Range<usize>,
    origin: Origin,
    scatters_left: u32,
}

/// What the division that has left a part suggests about it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// It may be sorted already.
    Calm,
    /// Items had to change sides.
    Stirred,
    /// It has nearly all items of its parent.
    Lopsided,
}

impl Part {
    /// Brings at least one item to its place, and returns the parts that are left.
    fn divide<T>(mut self, list: &mut [T], key: impl Fn(&T) -> &[u8] + Copy) -> Vec<Self> {
        let Range { start, end } = self.places;
        let (before, items) = list[..end].split_at_mut(start);
        let len = items.len();
        if len < SHUFFLED.start {
            items.sort_by(|one, other| key(one).cmp(key(other)));
            return Vec::new();
        }
        if self.scatters_left == 0 {
            sort_by_heap(items, key);
            return Vec::new();
        }
        match self.origin {
            Origin::Calm if items.is_sorted_by_key(key) => return Vec::new(),
            Origin::Calm | Origin::Stirred => {}
            Origin::Lopsided => {
                scatter(items);
                self.scatters_left -= 1;
            }
        }
        let mut quartiles = [1, 2, 3].map(|number| len / 4 * number);
        quartiles.sort_by_key(|place| key(&items[*place]));
        items.swap(0, quartiles[1]);
        let (first, rest) = items.split_at_mut(1);
        let pivot = key(&first[0]);
        if before.last().is_some_and(|item| key(item) == pivot) {
            // No item is smaller, so the equal ones are done once they are in front.
            let (equal, _) = bring_forward(rest, |item| key(item) == pivot);
            return vec![Self { places: start + 1 + equal..end, ..self }];
        }
        let (smaller, origin) = bring_forward(rest, |item| key(item) < pivot);
        items.swap(0, smaller);
        let mut sides = [start..start + smaller, start + smaller + 1..end];
        if 2 * smaller >= len {
            sides.reverse();
        }
        let [short, long] = sides;
        let origin = if smaller.min(len - smaller) < len / 8 { Origin::Lopsided } else { origin };
        vec![
            Self { places: short, origin: Origin::Calm, ..self },
            Self { places: long, origin, ..self },
        ]
    }
}

/// Moves the chosen items to the front, and counts them. Misplaced items are paired from the outside inward.
fn bring_forward<T>(items: &mut [T], is_chosen: impl Fn(&T) -> bool) -> (usize, Origin) {
    let chosen: Vec<bool> = items.iter().map(is_chosen).collect();
    let count = chosen.iter().filter(|it| **it).count();
    let too_early = (0..count).filter(|place| !chosen[*place]);
    let too_late = (count..items.len()).rev().filter(|place| chosen[*place]);
    let mut origin = Origin::Calm;
    for (early, late) in too_early.zip(too_late) {
        items.swap(early, late);
        origin = Origin::Stirred;
    }
    (count, origin)
}

/// Exchanges three items in the middle with those that Marsaglia's xorshift generator picks, seeded with the length.
fn scatter<T>(items: &mut [T]) {
    let len = items.len();
    let (middle, mut random) = (len / 4 * 2, len as u64);
    for place in middle - 1..=middle + 1 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let drawn = usize::from(random.to_le_bytes()[0]);
        items.swap(place, drawn % (len + 1).next_power_of_two() % len);
    }
}

/// The textbook heapsort. Of two equal children, the first one rises.
fn sort_by_heap<T>(items: &mut [T], key: impl Fn(&T) -> &[u8]) {
    let sink = |heap: &mut [T], mut parent: usize| {
        loop {
            let family = [2 * parent + 2, 2 * parent + 1, parent];
            let family = family.into_iter().filter(|place| *place < heap.len());
            let largest = family.max_by_key(|place| key(&heap[*place])).unwrap_or(parent);
            if largest == parent {
                return;
            }
            heap.swap(parent, largest);
            parent = largest;
        }
    };
    for parent in (0..items.len() / 2).rev() {
        sink(items, parent);
    }
    for last in (1..items.len()).rev() {
        items.swap(0, last);
        sink(&mut items[..last], 0);
    }
}
