//! A B-tree of counts over the entries of an index. It finds the position of an entry, and the entry at a position, in
//! logarithmic time.
//!
//! A *leaf* is a range of entries, and has no row. An inner node has two: its *shape*, with the lower bound and ID of each
//! child, and the number of entries below each child. Shapes change only when a child splits or becomes empty. So most
//! writes change one small row per level, and need no scan.
//!
//! Empty nodes are removed, and others are never merged: the depth is logarithmic in the number of insertions.
//!
//! A bound is the beginning of an entry, and outlives it. It is *stale* once no entry begins with it, and may then reveal a
//! deleted value. Queries do not mind, so only an [erasure](super::erasure) renews it.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table, prefix_end};
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};
use serde::{Deserialize, Serialize};

use super::catalog::Index;
use super::rows::Rows;

/// Maximum entries of a leaf, and children of a node. Tests get deep trees from few entries.
const FANOUT: usize = if kvdb_rows::IN_UNIT_TESTS { 4 } else { 64 };
const ROOT: u64 = 0;
const SHAPE: u8 = 0;
const COUNTS: u8 = 1;

#[derive(Default, Serialize, Deserialize)]
struct Shape<'r> {
    /// In the root: the last ID that a node was given.
    last_id: u64,
    /// The lower bounds of all children but the first.
    #[serde(borrow)]
    bounds: Vec<&'r [u8]>,
    /// The IDs of the children; empty if they are leaves.
    children: Vec<u64>,
}

/// An inner node as it is read. Its shape is decoded on demand, since it borrows from the row.
struct Node {
    id: u64,
    shape: Option<Bytes>,
    counts: Vec<u64>,
}

impl Node {
    fn shape(&self) -> Result<Shape<'_>> {
        self.shape
            .as_ref()
            .map_or(Ok(Shape::default()), |row| encoding::decode_borrowed("index node", row))
    }
}

/// A leaf, and the way to it.
pub(super) struct Leaf {
    /// The nodes from the root, each with the position of the child that was taken.
    path: Vec<(Node, usize)>,
    /// No entry of the leaf is below this name.
    pub(super) start: Bytes,
    /// The number of entries in earlier leaves.
    pub(super) before: u64,
}

/// The new right half of a node or leaf that was split.
struct Half {
    bound: Bytes,
    id: Option<u64>,
    count: u64,
}

/// The tree of one index.
#[derive(Clone, Copy)]
pub(super) struct Tree<'i>(pub(super) &'i Index);

impl Tree<'_> {
    /// The number of entries.
    pub(super) fn total(self, txn: &impl Rows) -> Result<u64> {
        Ok(self.node(txn, ROOT)?.counts.iter().sum())
    }

    /// The number of entries below a name.
    pub(super) fn position(self, txn: &impl Rows, name: &[u8]) -> Result<u64> {
        let Leaf { start, before, .. } = self.leaf_of(txn, name)?;
        names(txn, &start, name).try_fold(before, |count, name| name.map(|_| count + 1))
    }

    /// The name of the entry at a position, from 0.
    pub(super) fn name_at(self, txn: &impl Rows, position: u64) -> Result<Bytes> {
        let leaf = self.descend(txn, |_, counts, before| {
            let ends = counts.iter().scan(before, |end, count| {
                *end += count;
                Some(*end)
            });
            ends.take_while(|end| *end <= position).count().min(counts.len() - 1)
        })?;
        self.nth(txn, &leaf, position - leaf.before)
    }

    pub(super) fn leaf_of(self, txn: &impl Rows, name: &[u8]) -> Result<Leaf> {
        self.descend(txn, |bounds, _, _| bounds.partition_point(|bound| *bound <= name))
    }

    /// Counts an entry that has just been written, or deleted.
    pub(super) fn count(self, txn: &mut impl Rows, name: &[u8], is_added: bool) -> Result<()> {
        let mut leaf = self.leaf_of(txn, name)?;
        for (node, child) in &mut leaf.path {
            let count = node.counts.get_mut(*child).ok_or_else(malformed)?;
            *count = if is_added { *count + 1 } else { count.saturating_sub(1) };
        }
        let mut half = self.split_leaf(txn, &leaf)?;
        let mut last_id = None;
        for (node, child) in leaf.path.iter().rev() {
            if half.is_none()
                && node.counts.get(*child) != Some(&0)
                && (node.id != ROOT || last_id.is_none())
            {
                self.write_counts(txn, node.id, &node.counts)?;
            } else {
                half = self.reshape(txn, (node, *child), half, &mut last_id)?;
            }
        }
        Ok(())
    }

    /// The stale bounds in a row of this index's table.
    pub(super) fn stale_bounds(
        self,
        txn: &impl Rows,
        name: &[u8],
        row: &[u8],
    ) -> Result<Vec<Bytes>> {
        let root = self.row(ROOT, SHAPE).name;
        if name.len() != root.len() || name.last() != Some(&SHAPE) {
            return Ok(Vec::new());
        }
        let mut stale = Vec::new();
        for bound in encoding::decode_borrowed::<Shape<'_>>("index node", row)?.bounds {
            if self.renewed(txn, bound)? != bound {
                stale.push(Bytes::copy_from_slice(bound));
            }
        }
        Ok(stale)
    }

    /// Renews a bound, if the tree still has it. The others of its node are renewed too, or the write would repeat them.
    pub(super) fn renew_bound(self, txn: &mut impl Rows, bound: &[u8]) -> Result<()> {
        for (node, _) in self.leaf_of(txn, bound)?.path {
            let shape = node.shape()?;
            if shape.bounds.contains(&bound) {
                let renewed = shape.bounds.iter().map(|bound| self.renewed(txn, bound));
                let renewed = renewed.collect::<Result<Vec<_>>>()?;
                if renewed != shape.bounds {
                    let shape =
                        Shape { bounds: renewed.iter().map(|bound| &**bound).collect(), ..shape };
                    txn.put_row(self.row(node.id, SHAPE), Some(encoding::encode(&shape)?.into()))?;
                }
            }
        }
        Ok(())
    }

    /// The shortest beginning of the next entry that is not below a bound. It separates the same entries as that bound.
    fn renewed(self, txn: &impl Rows, bound: &[u8]) -> Result<Bytes> {
        let end = prefix_end(&self.0.prefix()).unwrap_or_default();
        let next = names(txn, bound, &end).next().ok_or_else(malformed)??;
        let shared = bound.iter().zip(&next).take_while(|(a, b)| a == b).count();
        Ok(next.slice(..bound.len().min(shared + 1)))
    }

    fn split_leaf(self, txn: &impl Rows, leaf: &Leaf) -> Result<Option<Half>> {
        let count = leaf.path.last().and_then(|(node, child)| node.counts.get(*child));
        let Some(count) = count.filter(|count| **count > FANOUT as u64) else { return Ok(None) };
        let (last, first) = (self.nth(txn, leaf, count / 2 - 1)?, self.nth(txn, leaf, count / 2)?);
        // The shortest bound between the two keeps shapes small.
        let shared = last.iter().zip(&first).take_while(|(a, b)| a == b).count();
        let moved = if mutant::is(Mutant::CounterNotSplit) { 1 } else { count - count / 2 };
        Ok(Some(Half { bound: first.slice(..=shared), id: None, count: moved }))
    }

    /// Adds the new half of a child, or removes the child if it is empty. Returns the node's own new half.
    fn reshape(
        self,
        txn: &mut impl Rows,
        (node, child): (&Node, usize),
        half: Option<Half>,
        last_id: &mut Option<u64>,
    ) -> Result<Option<Half>> {
        let (mut shape, mut counts) = (node.shape()?, node.counts.clone());
        let count = counts.get_mut(child).ok_or_else(malformed)?;
        if let Some(half) = &half {
            *count -= half.count;
            counts.insert(child + 1, half.count);
            shape.bounds.insert(child, &half.bound);
            half.id.into_iter().for_each(|id| shape.children.insert(child + 1, id));
        } else if *count == 0 {
            counts.remove(child);
            if !shape.children.is_empty() {
                shape.children.remove(child);
            }
            if !shape.bounds.is_empty() {
                shape.bounds.remove(child.saturating_sub(1));
            }
        }
        let mut own_half = None;
        if counts.len() > FANOUT {
            let (middle, id) = (counts.len() / 2, self.new_id(txn, last_id)?);
            let (bounds, right) = (shape.bounds.split_off(middle), counts.split_off(middle));
            let children = shape.children.split_off(middle.min(shape.children.len()));
            self.write(txn, id, &Shape { last_id: 0, bounds, children }, &right)?;
            let (bound, count) = (shape.bounds.pop().ok_or_else(malformed)?, right.iter().sum());
            if node.id == ROOT {
                // The root keeps its ID, so its left half moves down too.
                let left = self.new_id(txn, last_id)?;
                self.write(txn, left, &shape, &counts)?;
                (shape.bounds, shape.children, counts) =
                    (vec![bound], vec![left, id], vec![counts.iter().sum(), count]);
            } else {
                own_half = Some(Half { bound: Bytes::copy_from_slice(bound), id: Some(id), count });
            }
        }
        shape.last_id = last_id.filter(|_| node.id == ROOT).unwrap_or(shape.last_id);
        self.write(txn, node.id, &shape, &counts)?;
        Ok(own_half)
    }

    fn new_id(self, txn: &impl Rows, last_id: &mut Option<u64>) -> Result<u64> {
        let last = match *last_id {
            Some(last) => last,
            None => self.node(txn, ROOT)?.shape()?.last_id,
        };
        Ok(*last_id.insert(last + 1))
    }

    /// Walks to a leaf. `choose` gets a node's bounds, its counts and the number of entries before it.
    fn descend(
        self,
        txn: &impl Rows,
        choose: impl Fn(&[&[u8]], &[u64], u64) -> usize,
    ) -> Result<Leaf> {
        let mut leaf = Leaf { path: Vec::new(), start: self.0.prefix().into(), before: 0 };
        let mut next = Some(ROOT);
        while let Some(id) = next {
            let node = self.node(txn, id)?;
            let shape = node.shape()?;
            if shape.bounds.len() + 1 != node.counts.len() {
                return Err(malformed());
            }
            let child = choose(&shape.bounds, &node.counts, leaf.before);
            leaf.before += node.counts.iter().take(child).sum::<u64>();
            if let Some((row, bound)) =
                node.shape.as_ref().zip(child.checked_sub(1).and_then(|at| shape.bounds.get(at)))
            {
                leaf.start = row.slice_ref(bound);
            }
            next = shape.children.get(child).copied();
            leaf.path.push((node, child));
        }
        Ok(leaf)
    }

    fn nth(self, txn: &impl Rows, leaf: &Leaf, number: u64) -> Result<Bytes> {
        let end = prefix_end(&self.0.prefix()).unwrap_or_default();
        let mut names = names(txn, &leaf.start, &end);
        for _ in 0..number {
            names.next().transpose()?;
        }
        names.next().unwrap_or_else(|| Err(malformed()))
    }

    fn node(self, txn: &impl Rows, id: u64) -> Result<Node> {
        let counts = txn.current(&self.row(id, COUNTS))?;
        let counts = counts.map_or(Ok(vec![0]), |row| encoding::decode("index counts", &row))?;
        Ok(Node { id, shape: txn.current(&self.row(id, SHAPE))?, counts })
    }

    /// Writes a node, or deletes it if it has no children.
    fn write(self, txn: &mut impl Rows, id: u64, shape: &Shape<'_>, counts: &[u64]) -> Result<()> {
        let shape = (!counts.is_empty()).then(|| encoding::encode(shape)).transpose()?;
        txn.put_row(self.row(id, SHAPE), shape.map(Bytes::from))?;
        self.write_counts(txn, id, counts)
    }

    fn write_counts(self, txn: &mut impl Rows, id: u64, counts: &[u64]) -> Result<()> {
        let counts = (!counts.is_empty()).then(|| encoding::encode(&counts)).transpose()?;
        txn.put_row(self.row(id, COUNTS), counts.map(Bytes::from))
    }

    fn row(self, id: u64, part: u8) -> Row {
        Row {
            table: Table::Index,
            name: [&self.0.number.to_be_bytes()[..], &id.to_be_bytes(), &[part]].concat().into(),
        }
    }
}

/// The names of the entries in a range.
fn names<'t, R: Rows>(
    txn: &'t R,
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = Result<Bytes>> + use<'t, R> {
    let rows = txn.entries(start, end);
    rows.filter_map(|row| row.map(|(name, value)| value.map(|_| name)).transpose())
}

fn malformed() -> Error {
    Error::Internal(
        "the counts of an index do not match its entries: run `kvdb index rebuild`".to_owned(),
    )
}
