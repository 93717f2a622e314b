//! Reads lists page by page, and reserves the memory that this takes.

use std::rc::Rc;

use machine::{Collected, Page, Prunes, RangePager, ReadError, Refusal};
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::{Account, Budget};
use rpc::fair_queue::Cost;

use crate::admission::Permit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::worker_pool::{WorkerPool, Workers};

/// Keys of a page. The serving thread looks them up, and has other calls to serve.
const PAGE_KEYS: usize = 256;
/// The same after a page from the disk: with small records, the switch to another thread takes
/// longer than reading a few hundred.
const DISK_PAGE_KEYS: usize = 1024;
/// What a page takes of the thread's queue.
const PAGE_COST: Cost = Cost { units: 64, bytes: 0 };
/// Pages of a list that are read like a get. The threads for long work read a longer list.
const SHORT_PAGES_MAX: usize = 4;
/// Memory that reading a page takes: a mebibyte, and a record of the usual size beyond it.
pub(crate) const PAGE_ROOM_BYTES: usize = 2 << 20;

/// Sorts the lists that have another order than the key index. Returns an account with the memory
/// of their keys, and `room` more.
///
/// If that memory is not free, the lists give up what they hold before they wait. Otherwise a few
/// could hold all memory, each waiting for the others.
pub(crate) async fn prepare(
    lists: &mut [PageReader],
    budget: &Budget,
    room: usize,
) -> Result<Account, Status> {
    let mut wanted = room;
    loop {
        for list in &mut *lists {
            list.pager().reset();
        }
        let mut account = budget.reserve_response(wanted).await?.into_account();
        let mut has_room = account.take(room);
        for list in &mut *lists {
            if has_room && list.pager().is_unsorted() {
                (account, has_room) = list.sort(account).await?;
            }
        }
        if has_room {
            account.shrink_to(room + bytes_held(lists));
            return Ok(account);
        }
        if wanted >= budget.share_max() {
            return Err(errors::NO_ANSWER_ROOM);
        }
        wanted = (2 * account.taken().max(wanted).max(PAGE_ROOM_BYTES / 2)).min(budget.share_max());
    }
}

/// Returns the lists of [`prepare`] to their first pages, and adds `room` for these to `account`.
pub(crate) async fn rewind(
    lists: &mut [PageReader],
    budget: &Budget,
    mut account: Account,
    room: usize,
) -> Result<Account, Status> {
    for list in &mut *lists {
        list.pager().rewind();
    }
    account.shrink_to(bytes_held(lists));
    if account.take(room) {
        return Ok(account);
    }
    drop(account);
    prepare(lists, budget, room).await
}

fn bytes_held(lists: &mut [PageReader]) -> usize {
    lists.iter_mut().map(|list| list.pager().bytes_held()).sum()
}

/// Waits for the turn of a page. It is read even if the queue gives up on it: failing would
/// break off a response that has begun.
async fn wait_for_page(context: &Context, permit: &Permit<'_>) {
    drop(permit.take(context, &context.queues.pages, PAGE_COST).await);
}

/// Reads a list page by page, and lets other calls continue in between.
#[derive(Debug)]
pub(crate) struct PageReader {
    context: Rc<Context>,
    /// `None` if the member reads for itself.
    permit: Option<Box<Permit<'static>>>,
    /// Lent to other threads while they read the disk.
    pager: Option<RangePager>,
    pages_read: usize,
    /// Whether the last page has needed another thread.
    has_waited: bool,
}

impl PageReader {
    pub(crate) fn new(
        pager: RangePager,
        context: &Rc<Context>,
        permit: Option<&Permit<'_>>,
    ) -> Self {
        let permit = permit.map(|permit| Box::new(permit.to_owned()));
        Self {
            context: Rc::clone(context),
            permit,
            pager: Some(pager),
            pages_read: 0,
            has_waited: false,
        }
    }

    fn pager(&mut self) -> &mut RangePager {
        self.pager.as_mut().expect("a list is dropped after an error")
    }

    /// Lets later pages end at `bytes`.
    pub(crate) fn shorten_pages(&mut self, bytes: usize) {
        self.pager().shorten_pages(bytes);
    }

    /// [`RangePager::prune`].
    pub(crate) fn prune(&mut self, prunes: Prunes) {
        self.pager().prune(prunes);
    }

    /// Sorts the keys on another thread; also returns whether `account` had room for them.
    async fn sort(&mut self, mut account: Account) -> Result<(Account, bool), Status> {
        let mut pager = self.pager.take().ok_or(errors::STOPPED)?;
        let sort = move || {
            let sorted = pager.sort(&mut |bytes| account.take(bytes));
            (pager, account, sorted)
        };
        let (pager, account, sorted) = self.workers().run(sort).await?;
        self.pager = Some(pager);
        match sorted {
            Err(ReadError::NoRoom) => Ok((account, false)),
            sorted => self.context.check_read(sorted).map(|()| (account, true)),
        }
    }

    /// Returns whether the last page came from the disk.
    pub(crate) fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Passes the lengths of the remaining pages to `add`, and leaves those pages to be read.
    pub(crate) async fn measure_rest(
        &mut self,
        mut add: impl FnMut(Page<usize>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let (bookmark, pages_read, has_waited) =
            (self.pager().bookmark(), self.pages_read, self.has_waited);
        let mut has_ended = false;
        while !has_ended {
            let page = self.next_with(|it| it.find(DISK_PAGE_KEYS), RangePager::measure).await?;
            has_ended = page.end.is_some();
            add(page)?;
        }
        self.pager().return_to(bookmark);
        (self.pages_read, self.has_waited) = (pages_read, has_waited);
        Ok(())
    }

    /// Reads the next page. The pager's pin may have expired, and the disk may fail.
    pub(crate) async fn next(&mut self) -> Result<Page, Status> {
        let keys = if self.has_waited { DISK_PAGE_KEYS } else { PAGE_KEYS };
        self.next_with(|pager| pager.collect(keys), RangePager::read).await
    }

    async fn next_with<T: Send + 'static>(
        &mut self,
        collect: impl FnOnce(&mut RangePager) -> Result<Collected, Refusal>,
        read: fn(&mut RangePager, Collected) -> Result<Page<T>, ReadError>,
    ) -> Result<Page<T>, Status> {
        self.context.runtime.yield_now().await;
        if let Some(permit) = &self.permit {
            wait_for_page(&self.context, permit).await;
        }
        let mut pager = self.pager.take().ok_or(errors::STOPPED)?;
        let collected = collect(&mut pager).map_err(IntoStatus::into_status)?;
        self.has_waited = !collected.is_resident();
        let (pager, page) = if collected.is_resident() {
            let page = read(&mut pager, collected);
            (pager, page)
        } else {
            let read = move || {
                let page = read(&mut pager, collected);
                (pager, page)
            };
            self.workers().run(read).await?
        };
        self.pager = Some(pager);
        self.pages_read += 1;
        self.context.check_read(page)
    }

    fn workers(&self) -> WorkerPool {
        let Workers { short, lists, .. } = &self.context.workers;
        match (&self.permit, self.pages_read < SHORT_PAGES_MAX) {
            (Some(permit), true) => short.shared_by(permit.client().short_reads()),
            (Some(permit), false) => lists.shared_by(permit.client().lists()),
            (None, true) => short.clone(),
            (None, false) => lists.clone(),
        }
    }
}
