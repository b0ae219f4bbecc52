//! The queue that all watches of one prefix share. Adding a notice costs the same for any number of readers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::notice::Notice;

/// Maximum number of notices in a queue.
pub(super) const NOTICES_MAX: usize = 8192;
/// Maximum bytes of notices in a queue. A single notice may be larger.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of notices in all queues together, besides the newest of each.
pub(super) const ALL_BYTES_MAX: usize = 128 << 20;
/// The part of that which only short queues may use, so that slow readers do not make others lag.
const RESERVED_BYTES: usize = 32 << 20;
/// One bucket leaves half of that to the others.
pub(super) const BUCKET_BYTES_MAX: usize = ALL_BYTES_MAX - RESERVED_BYTES / 2;
/// Maximum bytes of a short queue.
const SHORT_BYTES_MAX: usize = 256 << 10;
/// Readers that are woken at a time. Thousands at once would put all other requests behind them.
pub(super) const WAKE_BATCH: usize = 64;
/// Capacity that an empty queue keeps.
const IDLE_CAPACITY: usize = 16;

/// The result of reading from a queue.
#[derive(Debug)]
pub enum Received {
    /// The next notice.
    Notice(Arc<Notice>),
    /// The reader has all notices.
    Nothing,
    /// The queue overflowed and dropped the reader's next notice.
    Lagged,
}

/// A reader's place among those that wait; 0 before it has waited.
pub(super) type Ticket = u64;

/// A queue of numbered notices. Each reader has a cursor, the number of its next notice.
pub(super) struct Topic {
    queue: Mutex<Queue>,
    /// The runtime of the readers.
    runtime: Option<Handle>,
    /// Bytes in all queues.
    all_bytes: Arc<AtomicUsize>,
    /// Bytes in those of its bucket.
    bucket_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Queue {
    /// The number of the first slot.
    first: u64,
    slots: VecDeque<Slot>,
    bytes: usize,
    readers: usize,
    /// The readers that wait for a notice, by their tickets: in the order in which they began to. In another order, an
    /// unlucky one would wait for two rounds of all the others.
    waiting: BTreeMap<Ticket, Waker>,
    last_ticket: Ticket,
    /// Readers up to this ticket have a notice to take.
    last_due: Ticket,
    /// True while a task wakes them.
    is_waking: bool,
}

struct Slot {
    notice: Arc<Notice>,
    bytes: usize,
    /// Readers that have yet to take it.
    unread: usize,
}

impl Queue {
    fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Removes up to `max` of the readers that have a notice to take.
    fn take_due(&mut self, max: usize) -> Vec<Waker> {
        let next = || {
            let first = self.waiting.first_entry()?;
            (*first.key() <= self.last_due).then(|| first.remove())
        };
        std::iter::from_fn(next).take(max).collect()
    }
}

impl Topic {
    pub(super) fn new(all_bytes: Arc<AtomicUsize>, bucket_bytes: Arc<AtomicUsize>) -> Self {
        Topic {
            queue: Mutex::default(),
            runtime: Handle::try_current().ok(),
            all_bytes,
            bucket_bytes,
        }
    }

    /// Adds a reader, and returns its cursor.
    pub(super) fn join(&self) -> u64 {
        let mut queue = self.queue.lock();
        queue.readers += 1;
        queue.end()
    }

    /// Removes a reader. Returns true if it was the last.
    pub(super) fn leave(&self, ticket: Ticket, cursor: u64) -> bool {
        let mut queue = self.queue.lock();
        queue.waiting.remove(&ticket);
        let read = cursor.saturating_sub(queue.first) as usize;
        queue.slots.iter_mut().skip(read).for_each(|slot| slot.unread -= 1);
        self.trim(&mut queue);
        queue.readers -= 1;
        queue.readers == 0
    }

    /// Appends a notice. A full queue drops its oldest ones.
    pub(super) fn push(self: &Arc<Self>, notice: Arc<Notice>) {
        let (bytes, mut queue) = (notice.bytes(), self.queue.lock());
        while !queue.slots.is_empty() && !self.has_room(&queue, bytes) {
            self.pop(&mut queue);
        }
        let unread = queue.readers;
        queue.slots.push_back(Slot { notice, bytes, unread });
        queue.bytes += bytes;
        self.all_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bucket_bytes.fetch_add(bytes, Ordering::Relaxed);
        queue.last_due = queue.last_ticket;
        match &self.runtime {
            _ if queue.is_waking => {}
            Some(runtime) if queue.waiting.len() > WAKE_BATCH => {
                queue.is_waking = true;
                drop(queue);
                runtime.spawn(Arc::clone(self).wake_in_batches());
            }
            _ => {
                let due = queue.take_due(usize::MAX);
                drop(queue);
                due.into_iter().for_each(Waker::wake);
            }
        }
    }

    async fn wake_in_batches(self: Arc<Self>) {
        loop {
            let due = {
                let mut queue = self.queue.lock();
                let due = queue.take_due(WAKE_BATCH);
                queue.is_waking = !due.is_empty();
                due
            };
            if due.is_empty() {
                return;
            }
            due.into_iter().for_each(Waker::wake);
            tokio::task::yield_now().await;
        }
    }

    fn has_room(&self, queue: &Queue, bytes: usize) -> bool {
        let (own, all) = (queue.bytes + bytes, self.all_bytes.load(Ordering::Relaxed) + bytes);
        let reserved = if own > SHORT_BYTES_MAX { RESERVED_BYTES } else { 0 };
        queue.slots.len() < NOTICES_MAX
            && own <= BYTES_MAX
            && all + reserved <= ALL_BYTES_MAX
            && self.bucket_bytes.load(Ordering::Relaxed) + bytes <= BUCKET_BYTES_MAX
    }

    /// Takes a reader's next notice, and advances its cursor.
    pub(super) fn receive(&self, cursor: &mut u64) -> Received {
        let mut queue = self.queue.lock();
        let Some(read) = cursor.checked_sub(queue.first) else { return Received::Lagged };
        let Some(slot) = queue.slots.get_mut(read as usize) else { return Received::Nothing };
        slot.unread -= 1;
        *cursor += 1;
        let notice = Arc::clone(&slot.notice);
        self.trim(&mut queue);
        Received::Notice(notice)
    }

    pub(super) fn is_at_end(&self, cursor: u64) -> bool {
        self.queue.lock().end() == cursor
    }

    /// Polls for a notice at a reader's cursor.
    pub(super) fn poll_ready(
        &self,
        ticket: &mut Ticket,
        cursor: u64,
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.end() != cursor {
            return Poll::Ready(());
        }
        queue.waiting.remove(ticket);
        queue.last_ticket += 1;
        *ticket = queue.last_ticket;
        queue.waiting.insert(*ticket, context.waker().clone());
        Poll::Pending
    }

    /// Drops the notices that all readers have taken.
    fn trim(&self, queue: &mut Queue) {
        while queue.slots.front().is_some_and(|slot| slot.unread == 0) {
            self.pop(queue);
        }
        if queue.slots.is_empty() {
            queue.slots.shrink_to(IDLE_CAPACITY);
        }
    }

    fn pop(&self, queue: &mut Queue) {
        if let Some(slot) = queue.slots.pop_front() {
            queue.first += 1;
            queue.bytes -= slot.bytes;
            self.all_bytes.fetch_sub(slot.bytes, Ordering::Relaxed);
            self.bucket_bytes.fetch_sub(slot.bytes, Ordering::Relaxed);
        }
    }
}
