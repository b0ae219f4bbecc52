//! Divides a bucket's time among its three kinds of waiting requests, so that none can hold up the others.
//!
//! The kinds that have requests get equal time. Counting requests instead would let a batch of slow calls starve quick ones.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{WaitQueue, Waiter};
use crate::executor::Shedding;

/// A kind of request, which decides how it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::executor) enum Class {
    /// Administration, lease renewals and calls that have begun. They keep their order, and are not rejected.
    Exempt,
    /// A client's single call.
    Single,
    /// A line of the batch with this number. It keeps its place in that batch, which is slowed instead of rejected.
    Line(usize),
}

/// The waiting requests of one bucket.
pub(in crate::executor) struct BucketOrder<T> {
    /// The single calls. Its `first` holds the requests of any kind that must run next.
    pub(in crate::executor) singles: WaitQueue<T>,
    exempt: VecDeque<T>,
    /// The batches with their lines, in the order of their turns.
    batches: VecDeque<(usize, VecDeque<T>)>,
    lines: usize,
    /// True if the first batch has run a line in this turn.
    has_run_line: bool,
    /// The time by which each kind is ahead of the one that has had least, in the order of [`Class`].
    lead: [Duration; 3],
    /// The kind of the request that runs, and its start.
    running: Option<(usize, Instant)>,
    /// The kind of a request that was put back.
    put_back: Option<usize>,
}

impl<T> Default for BucketOrder<T> {
    fn default() -> Self {
        let (singles, exempt, batches, lead) = Default::default();
        BucketOrder {
            singles,
            exempt,
            batches,
            lines: 0,
            has_run_line: false,
            lead,
            running: None,
            put_back: None,
        }
    }
}

impl<T: Waiter> BucketOrder<T> {
    pub(in crate::executor) fn len(&self) -> usize {
        self.singles.len() + self.exempt.len() + self.lines
    }

    pub(in crate::executor) fn push(&mut self, waiter: T, class: Class, arrived: Instant) {
        match class {
            Class::Exempt => self.exempt.push_back(waiter),
            Class::Single => self.singles.push(waiter, arrived),
            Class::Line(batch) => {
                self.lines += 1;
                match self.batches.iter_mut().rfind(|(candidate, _)| *candidate == batch) {
                    Some((_, lines)) => lines.push_back(waiter),
                    None => self.batches.push_back((batch, VecDeque::from([waiter]))),
                }
            }
        }
    }

    /// Takes the request that runs next. Its kind is charged until the next call, or until the end of the turn.
    pub(in crate::executor) fn take(&mut self, now: Instant, shedding: &Shedding) -> Option<T> {
        self.charge(now);
        self.singles.scan(now, shedding);
        if let Some(waiter) = self.singles.first.pop_front() {
            self.running = self.put_back.take().map(|kind| (kind, now));
            return Some(waiter);
        }
        let waiting = [self.exempt.len(), self.singles.len(), self.lines];
        let kinds = self.lead.into_iter().zip(0..).zip(waiting);
        let ((least, kind), _) = kinds.filter(|(_, waiting)| *waiting > 0).min()?;
        // A kind saves up no time while it has no requests.
        self.lead = self.lead.map(|lead| lead.saturating_sub(least));
        self.running = Some((kind, now));
        match kind {
            0 => self.exempt.pop_front(),
            1 => self.singles.take(now, shedding),
            _ => self.take_line(),
        }
    }

    /// Returns the request that was taken last. It stays first, and its kind is charged when it runs.
    pub(in crate::executor) fn put_back(&mut self, waiter: T) {
        self.put_back = self.running.map(|(kind, _)| kind);
        self.singles.first.push_front(waiter);
    }

    fn take_line(&mut self) -> Option<T> {
        let (_, lines) = self.batches.front_mut()?;
        let line = lines.pop_front();
        self.has_run_line = !lines.is_empty();
        if lines.is_empty() {
            self.batches.pop_front();
        }
        self.lines -= 1;
        line
    }

    fn charge(&mut self, now: Instant) {
        if let Some((kind, begun)) = self.running.take()
            && let Some(lead) = self.lead.get_mut(kind)
        {
            *lead += now - begun;
        }
    }

    /// Ends a turn of the bucket. In the next one, another batch goes first if this one has run.
    pub(in crate::executor) fn end_turn(&mut self, now: Instant) {
        self.charge(now);
        if std::mem::take(&mut self.has_run_line) {
            self.batches.rotate_left(1);
        }
    }

    /// The lines of the batch whose turn it is.
    pub(in crate::executor) fn next_lines(&mut self) -> impl Iterator<Item = &mut T> {
        let lines = self.batches.front_mut().into_iter().flat_map(|(_, lines)| lines);
        self.singles.first.iter_mut().chain(lines)
    }

    pub(in crate::executor) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let lines = self.batches.iter_mut().flat_map(|(_, lines)| lines);
        self.singles.iter_mut().chain(&mut self.exempt).chain(lines)
    }

    pub(in crate::executor) fn into_waiters(self) -> impl Iterator<Item = T> {
        let lines = self.batches.into_iter().flat_map(|(_, lines)| lines);
        self.singles.into_waiters().chain(self.exempt).chain(lines)
    }
}
