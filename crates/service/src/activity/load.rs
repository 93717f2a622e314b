//! The calls of the last 15 minutes, in windows of 10 s.
//!
//! Clients, users, methods and prefixes each have a table of their own, so that one client with a million prefixes stays
//! visible, and one prefix with a million clients. A table of the combinations serves filters.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use node::Now;
use proto::quoratepb::{LoadRequest, LoadResponse, LoadRow};
use rpc::api::method::Method;

use super::micros;
use super::table::Table;

const WINDOW_SECONDS: u64 = 10;
const WINDOWS_MAX: u64 = 90;
const ROWS_MAX: usize = 100;
const COMBINATIONS_MAX: usize = 200;

/// Client, user, method and prefix.
pub(crate) type Names = [Bytes; 4];
/// Requests, errors, bytes received and sent, microseconds, and requests that are estimated.
pub(crate) type Counts = [u64; 6];

/// Cheap to clone, so that sums are made without the lock.
#[derive(Debug, Default, Clone)]
pub(crate) struct Windows(VecDeque<Arc<Window>>);

#[derive(Debug, Clone)]
struct Window {
    /// Counted from the start of the process.
    number: u64,
    tables: [Table<Bytes, 6>; 4],
    combinations: Table<Names, 6>,
}

impl Windows {
    pub(crate) fn add(&mut self, now: Now, rows: &[(Names, Counts)]) {
        let number = now.0.as_secs() / WINDOW_SECONDS;
        if self.0.back().is_none_or(|last| last.number < number) {
            if let Some(last) = self.0.back_mut().map(Arc::make_mut) {
                last.tables.iter_mut().for_each(Table::cut);
                last.combinations.cut();
            }
            self.0.retain(|window| window.number + WINDOWS_MAX >= number);
            self.0.push_back(Arc::new(Window {
                number,
                tables: tables(ROWS_MAX),
                combinations: Table::new(COMBINATIONS_MAX),
            }));
        }
        let window = Arc::make_mut(self.0.back_mut().expect("one was added"));
        for (names, counts) in rows {
            add(&mut window.tables, names, *counts);
            window.combinations.add(names, *counts);
        }
    }

    pub(crate) fn sum(&self, request: &LoadRequest, now: Now) -> LoadResponse {
        let current = now.0.as_secs() / WINDOW_SECONDS;
        let first = current
            .saturating_sub(u64::from(request.seconds).div_ceil(WINDOW_SECONDS).min(WINDOWS_MAX));
        let method = request.method.clone().map(|wanted| {
            let known = Method::ALL
                .iter()
                .find(|method| wanted.eq_ignore_ascii_case(method.name().as_bytes()));
            known.map_or(wanted, |method| method.name().into())
        });
        let exact = [&request.client, &request.user, &method];
        let prefix = request.prefix.as_deref().map(counted_part);
        let is_filtered = prefix.is_some() || exact.iter().any(|name| name.is_some());
        let matches = |(names, _): &(&Names, _)| {
            let is_equal = |(wanted, name): (&Option<Bytes>, _)| {
                wanted.as_ref().is_none_or(|wanted| wanted == name)
            };
            exact.into_iter().zip(*names).all(is_equal)
                && names[3].starts_with(prefix.unwrap_or_default())
        };
        let (mut sums, mut window_requests) = (tables(COMBINATIONS_MAX), Vec::new());
        let mut is_approximate =
            request.prefix.as_deref().is_some_and(|wanted| super::prefix(wanted) != wanted);
        for number in (first..=current).rev() {
            let before = sums[0].total[0];
            match self.0.iter().rfind(|window| window.number == number) {
                Some(window) if is_filtered => {
                    window
                        .combinations
                        .rows
                        .iter()
                        .filter(matches)
                        .for_each(|(names, counts)| add(&mut sums, names, *counts));
                    is_approximate |= window.combinations.is_cut;
                }
                Some(window) => {
                    sums.iter_mut().zip(&window.tables).for_each(|(sum, table)| sum.merge(table))
                }
                None => {}
            }
            window_requests.extend((number < current).then_some(sums[0].total[0] - before));
        }
        let total = Some(row((Bytes::new(), sums[0].total)));
        let [clients, users, methods, prefixes] = sums.map(|mut table| {
            table.cut();
            table.rows.into_iter().map(row).collect()
        });
        let period_ms = micros(now.0) / 1000 - first * WINDOW_SECONDS * 1000;
        LoadResponse {
            period_ms,
            total,
            clients,
            users,
            methods,
            prefixes,
            is_approximate,
            window_requests,
        }
    }

    #[cfg(test)]
    pub(crate) fn rows(&self) -> usize {
        let rows = |window: &Arc<Window>| {
            window
                .tables
                .iter()
                .fold(window.combinations.rows.len(), |sum, table| sum + table.rows.len())
        };
        self.0.iter().map(rows).sum()
    }
}

/// Cuts a filter that goes deeper than calls are counted.
fn counted_part(wanted: &[u8]) -> &[u8] {
    let folder = super::prefix(wanted);
    if super::prefix(&[wanted, b"/"].concat()) == folder { folder } else { wanted }
}

fn tables(rows_max: usize) -> [Table<Bytes, 6>; 4] {
    std::array::from_fn(|_| Table::new(rows_max))
}

fn add(tables: &mut [Table<Bytes, 6>; 4], names: &Names, counts: Counts) {
    tables.iter_mut().zip(names).for_each(|(table, name)| table.add(name, counts));
}

fn row((name, counts): (Bytes, Counts)) -> LoadRow {
    let [requests, errors, request_bytes, response_bytes, time_us, estimated] = counts;
    LoadRow {
        name,
        requests,
        errors,
        request_bytes,
        response_bytes,
        time_us,
        is_estimate: estimated > 0,
    }
}
