//! Queries of an index: `list`, `get`, `count` and `rank`.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::name::Key;
use kvdb_rows::kv::record::Record;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{Catalog, Index, State};
use super::definition::{Field, Kind};
use super::entries::{self, NUMBER_BYTES, Parsed, Parts};
use super::partial::PartialWord;
use super::scan::{Range, scan};
use super::tree::Tree;
use super::tuple::Scalar;
use crate::policy::permission::{Grant, Permission};
use crate::transaction::Transaction;
use crate::values::limits::QUERY_WORDS_MAX;
use crate::values::number::Number;

/// A walk through the tree of counts costs about as much as reading this many entries.
const TREE_READS: usize = 32;
/// Maximum bytes of the entries of a page, which a script's memory limit does not see.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// Selects entries.
#[derive(Clone, Debug, Default)]
pub struct Query<'v> {
    /// The values of the leading fields.
    pub values: Vec<Scalar<'v>>,
    /// The lowest value of the next field.
    pub start: Option<Scalar<'v>>,
    /// The value of the next field before which the entries end.
    pub end: Option<Scalar<'v>>,
    /// True for descending order.
    pub reverse: bool,
    /// True if the last word of a search matches all words that begin with it.
    pub partial: bool,
}

/// Selects a page of the matches.
#[derive(Clone, Debug, Default)]
pub struct Paging {
    /// The cursor of the previous page; empty for the first.
    pub cursor: Bytes,
    /// The number of matches to leave out, after the cursor.
    pub skip: u64,
    /// The maximum number of matches.
    pub limit: usize,
}

/// A page of matches.
#[derive(Debug, Default)]
pub struct Page {
    /// The keys of the records, in order.
    pub keys: Vec<Bytes>,
    /// True if a match has another type than a numeric or text bound of the query.
    pub has_other_type: bool,
    suffixes: Vec<Bytes>,
    has_more: bool,
    /// Identifies the query in its cursors.
    signature: [u8; 8],
}

impl Page {
    /// The cursor of the next page; `None` after the last.
    pub fn cursor(&self) -> Option<String> {
        let last = self.suffixes.last().filter(|_| self.has_more)?;
        Some(BASE64_URL_SAFE_NO_PAD.encode([&self.signature[..], last].concat()))
    }

    /// Ends the page early. Its cursor then continues there.
    pub fn truncate(&mut self, length: usize) {
        self.has_more |= length < self.keys.len();
        self.keys.truncate(length);
        self.suffixes.truncate(length);
    }
}

/// An active index that the caller may query.
pub struct Reader {
    catalog: Arc<Catalog>,
    name: String,
}

impl Reader {
    /// Finds an index. Even a count reveals values, so every query needs `enumerate` and `read` on the whole prefix.
    pub fn open(txn: &mut Transaction, grant: &Grant, name: &str) -> Result<Self> {
        let check = |prefix: &[u8]| {
            [Permission::Enumerate, Permission::Read]
                .into_iter()
                .try_for_each(|permission| grant.check(permission, prefix))
        };
        check(&grant.prefix)?;
        let catalog = txn.catalog()?.unwrap_or_default();
        let index = catalog
            .active(name)
            .or_else(|| catalog.indexes.iter().find(|index| index.name == name));
        let index = index
            .ok_or_else(|| Error::not_found(Missing::Index, name.escape_debug().to_string()))?;
        if !mutant::is(Mutant::IndexIgnoresScope) {
            check(index.definition.prefix.as_bytes())?;
        }
        let why = match index.state {
            State::Active => return Ok(Reader { catalog, name: name.to_owned() }),
            State::Building { .. } | State::Checking { .. } => "it is being built",
            State::Built => "it waits for the push of its app",
            State::Failed(_) => "its build has failed",
        };
        Err(Error::IndexNotReady(format!(
            "index `{name}` is not ready: {why}; see `kvdb index list`"
        )))
    }

    fn index(&self) -> Result<&Index> {
        self.catalog.active(&self.name).ok_or_else(|| Error::not_found(Missing::Index, &self.name))
    }

    /// The number of fields.
    pub fn fields(&self) -> Result<usize> {
        Ok(self.index()?.definition.fields.len())
    }

    /// Lists a page of matches.
    pub fn list(&self, txn: &mut Transaction, query: &Query<'_>, paging: &Paging) -> Result<Page> {
        let (index, mut range) = (self.index()?, self.range(query)?);
        let mut page = Page { signature: signature(index, &range)?, ..Page::default() };
        if !paging.cursor.is_empty() {
            let cursor = BASE64_URL_SAFE_NO_PAD.decode(&paging.cursor).unwrap_or_default();
            // A suffix can only narrow the range, whatever its bytes are.
            range.begin_after(cursor.strip_prefix(&page.signature).ok_or_else(|| {
                Error::InvalidQuery("`cursor` is not from this query: keep the values and the direction, or start again without it".to_owned())
            })?);
        }
        let mut skip = paging.skip;
        if let Some(prefix) = counted(index, &range).filter(|_| skip > 0) {
            let (first, end) = positions(txn, index, &range, prefix)?;
            if skip >= end - first {
                return Ok(page);
            }
            let name = Tree(index)
                .name_at(txn, if range.reverse { end - 1 - skip } else { first + skip })?;
            let suffix = name.slice(prefix.len().min(name.len())..);
            range.begin_at(&suffix);
            skip = 0;
        }
        let (mut names, mut bytes) = (Vec::new(), 0);
        scan(txn, index, &range, |name, suffix| {
            page.has_more = skip == 0 && names.len() >= paging.limit;
            if skip == 0 && !page.has_more {
                bytes += name.len();
                let bounded = range.partial.as_ref().and_then(|word| word.suffix(name));
                let mut bounds = query.start.iter().chain(&query.end);
                page.has_other_type |=
                    bounds.any(|bound| bound.differs_in_type(bounded.as_ref().unwrap_or(&suffix)));
                names.push(name.clone());
                page.suffixes.push(suffix);
            }
            skip = skip.saturating_sub(1);
            !page.has_more && bytes <= PAGE_BYTES_MAX
        })?;
        if bytes > PAGE_BYTES_MAX {
            return Err(Error::TooLarge {
                limit: "a page of an index",
                max: PAGE_BYTES_MAX as u64,
            });
        }
        page.keys =
            names.iter().map(|name| Ok(Parts::of(index, name)?.key)).collect::<Result<_>>()?;
        Ok(page)
    }

    /// The key of the first record with these values. A forgotten value must not find just any record, so each field needs one.
    pub fn get(&self, txn: &mut Transaction, values: Vec<Scalar<'_>>) -> Result<Option<Bytes>> {
        let fields = self.fields()?;
        if values.len() != fields {
            return Err(Error::invalid(format!(
                "index `{}` needs a value for each of its {fields} fields to get a record: for fewer, list with a limit of 1",
                self.name
            )));
        }
        // A client that sends `null` as its token must not find a user who has none.
        if values.contains(&Scalar::Null) {
            return Ok(None);
        }
        let (index, mut found) = (self.index()?, None);
        scan(txn, index, &self.range(&Query { values, ..Query::default() })?, |name, _| {
            found.replace(name.clone()).is_some()
        })?;
        found.map(|name| Ok(Parts::of(index, &name)?.key)).transpose()
    }

    /// Reads the record of a key that a query has returned.
    pub fn record(&self, txn: &mut Transaction, key: &Bytes) -> Result<Record> {
        txn.get(&Key::parse(key.clone())?)?.ok_or_else(|| {
            Error::Internal(format!(
                "index `{}` names a key that does not exist: run `kvdb index rebuild`",
                self.name
            ))
        })
    }

    /// Counts the matches.
    pub fn count(&self, txn: &mut Transaction, query: &Query<'_>) -> Result<u64> {
        count(txn, self.index()?, &self.range(query)?)
    }

    /// Returns true if a bound probably has the wrong type: the range includes values of another type, or it is empty and the
    /// field has only such values. It reads the ends of ranges, which does not count towards the limit.
    pub fn has_wrong_bound(&self, txn: &mut Transaction, query: &Query<'_>) -> Result<bool> {
        let (index, reads) = (self.index()?, std::mem::take(&mut txn.reads));
        let bounds = || query.start.iter().chain(&query.end);
        let mut differs_at_end = |query: &Query<'_>, reverse| {
            let mut differs = None;
            scan(txn, index, &Range { reverse, ..self.range(query)? }, |_, suffix| {
                differs = Some(bounds().any(|bound| bound.differs_in_type(&suffix)));
                false
            })
            .map(|()| differs)
        };
        let is_search = index.definition.fields.iter().any(|field| field.kind == Kind::Words);
        let present = Query { start: Some(Scalar::Bool(false)), end: None, ..query.clone() };
        let is_wrong = !is_search
            && bounds().next().is_some()
            && match differs_at_end(query, false)? {
                Some(differs) => differs || differs_at_end(query, true)? == Some(true),
                None => {
                    differs_at_end(&present, false)? == Some(true)
                        && differs_at_end(&present, true)? == Some(true)
                }
            };
        txn.reads = reads;
        Ok(is_wrong)
    }

    /// Returns true if a field has only values of another type than the query, such as numbers for the text "5". Other texts are
    /// not examined, so most lookups that find nothing read no more.
    pub fn has_wrong_value(&self, txn: &mut Transaction, values: &[Scalar<'_>]) -> Result<bool> {
        for (position, value) in values.iter().enumerate() {
            let is_convertible = match value {
                Scalar::Text(text) => {
                    matches!(&**text, b"true" | b"false") || Number::parse(text).is_ok()
                }
                Scalar::Int(_) | Scalar::Float(_) => true,
                Scalar::Null | Scalar::Bool(_) => false,
            };
            let empty_range = || Query {
                values: values.iter().take(position).cloned().collect(),
                start: Some(value.clone()),
                end: Some(value.clone()),
                ..Query::default()
            };
            if is_convertible && self.has_wrong_bound(txn, &empty_range())? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The position of a record among the matches, from 1; `None` if it is no match.
    pub fn rank(&self, txn: &mut Transaction, key: &Key, query: &Query<'_>) -> Result<Option<u64>> {
        if query.partial {
            return Err(Error::invalid("a search with `partial` has no ranks"));
        }
        let (index, mut range) = (self.index()?, self.range(query)?);
        let record = if index.covers(key.bytes()) { txn.get(key)? } else { None };
        let entries =
            record.and_then(|record| Parsed::new(key.bytes(), &record).entries(index).ok());
        let names = entries.unwrap_or_default().names;
        let first_suffix = |prefix: &Vec<u8>| {
            let (start, end) = range.bounds(prefix);
            let mut matching = names.range(Bytes::from(start)..Bytes::from(end));
            if range.reverse { matching.next_back() } else { matching.next() }
                .map(|name| name.slice(prefix.len()..))
        };
        let suffixes: Option<Vec<_>> = range.prefixes.iter().map(first_suffix).collect();
        let Some(suffix) = suffixes.and_then(|mut suffixes| suffixes.pop()) else {
            return Ok(None);
        };
        range.end_before(&suffix);
        Ok(Some(count(txn, index, &range)? + 1))
    }

    fn range(&self, query: &Query<'_>) -> Result<Range> {
        let index = self.index()?;
        let fields = &index.definition.fields;
        let next = fields.get(query.values.len());
        if query.values.len() > fields.len()
            || (next.is_none() && (query.start.is_some() || query.end.is_some()))
        {
            return Err(Error::invalid(format!(
                "the query has more values than index `{}` has fields ({}); a range needs a field after those with values",
                self.name, index.definition
            )));
        }
        let encode = |(field, value)| entries::encode(index, field, value);
        let bound =
            |value: &Option<Scalar<'_>>| Some(entries::encode(index, next?, value.as_ref()?));
        let (start, end) = (bound(&query.start).unwrap_or_default(), bound(&query.end));
        let range =
            Range { prefixes: Vec::new(), start, end, reverse: query.reverse, partial: None };
        let (mut head, mut values) = (index.prefix(), fields.iter().zip(&query.values));
        while let Some((field, value)) = values.next() {
            if field.kind == Kind::Words {
                let tail: Vec<u8> = values.flat_map(encode).collect();
                let (words, last) = search(index, field, value, query.partial)?;
                let prefixes = words.iter().map(|word| [&head[..], word, &tail].concat()).collect();
                return Ok(with_partial_word(
                    Range { prefixes, ..range },
                    last.map(|last| [head, last].concat()),
                    tail,
                ));
            }
            head.extend(encode((field, value)));
        }
        if query.partial {
            return Err(Error::invalid(
                "`partial` needs a value for a `words` field; other fields take a range",
            ));
        }
        Ok(Range { prefixes: vec![head], ..range })
    }
}

type Encoded = Vec<u8>;

/// The distinct complete words of a search, and its partial one.
fn search(
    index: &Index,
    field: &Field,
    value: &Scalar<'_>,
    is_partial: bool,
) -> Result<(Vec<Encoded>, Option<Encoded>)> {
    if *value == Scalar::Null {
        return Err(Error::invalid("the value for `words` must be a string"));
    }
    let mut words = entries::words(index, field, value);
    let last = words.pop_if(|_| is_partial).map(|word| entries::encode_word(&word));
    words.sort_unstable();
    words.dedup();
    if words.len() > QUERY_WORDS_MAX {
        return Err(Error::InvalidQuery(format!("a search is limited to {QUERY_WORDS_MAX} words")));
    }
    Ok((words.iter().map(|word| entries::encode_word(word)).collect(), last))
}

/// `head` ends with the encoded word, if there is one.
fn with_partial_word(range: Range, head: Option<Encoded>, tail: Encoded) -> Range {
    let Some(mut head) = head else { return range };
    // Without its terminator, a string is a prefix of all its completions.
    head.pop();
    let (bounds, is_alone) = ((range.start.clone(), range.end.clone()), range.prefixes.is_empty());
    let partial = Some(PartialWord { head: head.clone(), tail, bounds, is_alone });
    match is_alone {
        true => Range { prefixes: vec![head], start: Vec::new(), end: None, partial, ..range },
        false => Range { partial, ..range },
    }
}

/// Omits the index's number, so that cursors survive a rebuild.
fn signature(index: &Index, range: &Range) -> Result<[u8; 8]> {
    let partial =
        range.partial.iter().flat_map(|word| [word.head.get(NUMBER_BYTES..), Some(&word.tail[..])]);
    let values: Vec<_> =
        range.prefixes.iter().map(|prefix| prefix.get(NUMBER_BYTES..)).chain(partial).collect();
    let Index { definition, .. } = index;
    Ok(xxh3_64(&encoding::encode(&(
        &definition.prefix,
        &definition.fields,
        values,
        range.reverse,
    ))?)
    .to_be_bytes())
}

/// The one prefix of a range, if the tree of counts is exact for it.
fn counted<'r>(index: &Index, range: &'r Range) -> Option<&'r [u8]> {
    match &range.prefixes[..] {
        [prefix] if index.definition.counted && !index.is_outdated() && range.partial.is_none() => {
            Some(prefix)
        }
        _ => None,
    }
}

/// The positions in the whole index at which a range starts and ends.
fn positions(
    txn: &mut Transaction,
    index: &Index,
    range: &Range,
    prefix: &[u8],
) -> Result<(u64, u64)> {
    txn.count_reads(TREE_READS)?;
    // Each position costs a scan of a leaf, but the ends of the whole index are known.
    let ((start, end), is_whole, tree) =
        (range.bounds(prefix), prefix.len() == NUMBER_BYTES, Tree(index));
    let first = if is_whole && range.start.is_empty() { 0 } else { position(txn, tree, &start)? };
    let end =
        if is_whole && range.end.is_none() { tree.total(txn)? } else { position(txn, tree, &end)? };
    Ok((first, end.max(first)))
}

fn count(txn: &mut Transaction, index: &Index, range: &Range) -> Result<u64> {
    if let Some(prefix) = counted(index, range) {
        return positions(txn, index, range, prefix).map(|(first, end)| end - first);
    }
    let mut count = 0;
    // Ascending scans are faster.
    scan(txn, index, &Range { reverse: false, ..range.clone() }, |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

/// The number of entries below a name. Unlike [`Tree::position`], which verification uses, it may use cached entries.
fn position(txn: &mut Transaction, tree: Tree<'_>, name: &[u8]) -> Result<u64> {
    let leaf = tree.leaf_of(txn, name)?;
    Ok(leaf.before + txn.count_entries(&leaf.start, name)?)
}
