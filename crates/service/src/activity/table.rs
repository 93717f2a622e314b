//! Sums by key in bounded memory. The total is exact; of the rows, only the largest stay.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Rows of `N` counts.
#[derive(Debug, Clone)]
pub(crate) struct Table<K, const N: usize> {
    pub(crate) rows: BTreeMap<K, [u64; N]>,
    pub(crate) total: [u64; N],
    /// Whether rows were dropped.
    pub(crate) is_cut: bool,
    /// Twice as many are held, so that a new row has time to grow before the next cut.
    rows_max: usize,
}

impl<K: Ord + Clone, const N: usize> Table<K, N> {
    pub(crate) fn new(rows_max: usize) -> Self {
        Self { rows: BTreeMap::new(), total: [0; N], is_cut: false, rows_max }
    }

    pub(crate) fn add(&mut self, key: &K, counts: [u64; N]) {
        add(&mut self.total, counts);
        if let Some(row) = self.rows.get_mut(key) {
            return add(row, counts);
        }
        self.rows.insert(key.clone(), counts);
        if self.rows.len() > 2 * self.rows_max {
            self.cut();
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let mut total = self.total;
        add(&mut total, other.total);
        other.rows.iter().for_each(|(key, counts)| self.add(key, *counts));
        (self.total, self.is_cut) = (total, self.is_cut || other.is_cut);
    }

    /// Keeps the rows with the largest share of any count: one huge list matters as much as many small gets.
    pub(crate) fn cut(&mut self) {
        if self.rows.len() <= self.rows_max {
            return;
        }
        let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
        let share =
            |(count, total): (&u64, u64)| (u128::from(*count) << 32) / u128::from(total.max(1));
        rows.sort_by_cached_key(|(_, counts)| {
            Reverse(counts.iter().zip(self.total).map(share).max())
        });
        rows.truncate(self.rows_max);
        (self.rows, self.is_cut) = (rows.into_iter().collect(), true);
    }
}

pub(crate) fn add<const N: usize>(sums: &mut [u64; N], counts: [u64; N]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum = sum.saturating_add(count);
    }
}
