//! Facts about a script's source that tell a mistake from an idiom. A running call needs them only after a doubtful operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use kvdb_rows::error::Error;
use mlua::Lua;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use smol_str::SmolStr;

use super::hints;
use super::host::Host;
use super::luau::bytecode::global_uses;
use super::luau::calls::{Call, callee, calls, probed_names, tested_names};
use super::luau::lexer::{Located, Token, line_finder, tokens};
use super::luau::results::Use;
use super::luau::{compile, compiled, stack};
use super::modules::is_vendored;
use super::tools::finding::is_exempt;
use super::tools::prefixes::open_prefixes;
use crate::values::key_parts::is_integer;

/// Maximum names in all cached outlines. Each takes about 64 bytes.
const NAMES_MAX: u64 = 1 << 18;
/// The number of names that an outline counts for by itself.
const OVERHEAD: usize = 32;
/// Maximum source that is read on a thread that must not wait.
const QUICK_SOURCE_BYTES_MAX: usize = 8 << 10;

pub(super) struct Outline {
    /// The globals that the script reads by name, and neither assigns nor tests for.
    unassigned: BTreeSet<SmolStr>,
    /// The most telling use of the global in each assignment, by its line and constant. `None` if it is never read.
    assignments: BTreeMap<(usize, u32), Option<Use>>,
    /// The line and the name of each call, with the position of its last argument if that may expand to several values,
    /// and `usize::MAX` otherwise.
    calls: BTreeSet<(usize, SmolStr, usize)>,
    /// The lines that have such an argument.
    expanding: BTreeSet<usize>,
    /// The line and the function of each use of a `kvdb.key` as a prefix without its final `:`.
    open_prefixes: BTreeSet<(usize, SmolStr)>,
}

#[derive(Clone)]
struct ByNames;

impl Weighter<[u8; 32], Arc<Outline>> for ByNames {
    fn weight(&self, _: &[u8; 32], outline: &Arc<Outline>) -> u64 {
        (OVERHEAD + outline.unassigned.len() + outline.assignments.len() + outline.calls.len())
            as u64
    }
}

/// The low estimate of entries keeps the cache in few shards, so that the largest outline fits.
static OUTLINES: LazyLock<Cache<[u8; 32], Arc<Outline>, ByNames>> =
    LazyLock::new(|| Cache::with_weighter(32, NAMES_MAX, ByNames));

impl Outline {
    fn new(source: &str, bytecode: &[u8]) -> Self {
        let uses = global_uses(bytecode).unwrap_or_default();
        let assigned: BTreeSet<_> =
            uses.iter().filter(|global| global.is_assignment).map(|global| global.name).collect();
        let (tokens, line_of) = (tokens(source), line_finder(source));
        let (mut optional, tested) = (optional_globals(&tokens), tested_names(&tokens));
        // Calling or indexing nil fails anyway, with a more exact hint.
        optional.extend(tokens.windows(2).filter_map(|pair| match pair {
            [(_, Token::Word(name)), (_, Token::Sign("." | "(" | "[" | ":"))] => {
                Some(*name).filter(|name| hints::is_foreign(name))
            }
            _ => None,
        }));
        let is_meant = |name| assigned.contains(name) || optional.contains(name);
        let read: BTreeSet<_> =
            uses.iter().filter(|global| !global.is_assignment).map(|global| global.name).collect();
        let assignments = uses.iter().filter(|global| global.is_assignment).map(|global| {
            let used = if tested.contains(global.name) { Use::Test } else { Use::Other };
            ((global.line, global.constant), read.contains(global.name).then_some(used))
        });
        let assignments = assignments.collect();
        let unassigned =
            uses.iter().filter(|global| !is_meant(global.name)).map(|global| global.name.into());
        let describe = |call: Call| {
            let expands = matches!(
                tokens.get(..call.close)?,
                [.., (_, Token::Sign(")" | "."))]
                    | [.., (_, Token::Sign(".")), (_, Token::Word(_)), (_, Token::Text(_))]
            );
            Some((
                line_of(tokens.get(call.open)?.0),
                SmolStr::from(callee(&tokens, call.open)?),
                if expands { call.arguments } else { usize::MAX },
            ))
        };
        let calls = calls(&tokens);
        let open = open_prefixes(&tokens, &calls)
            .into_iter()
            .filter(|_| !is_exempt(source))
            .flat_map(|found| found.uses);
        let open_prefixes =
            open.map(|(offset, function)| (line_of(offset), function.into())).collect();
        let calls: BTreeSet<_> = calls.into_iter().filter_map(describe).collect();
        let expanding =
            calls.iter().filter(|(.., last)| *last < usize::MAX).map(|(line, ..)| *line).collect();
        Outline { unassigned: unassigned.collect(), assignments, calls, expanding, open_prefixes }
    }
}

/// The globals that a source may read although they do not exist: switches that it tests, and those of other runtimes that it
/// probes for.
pub(super) fn optional_globals<'s>(tokens: &[Located<'s>]) -> BTreeSet<&'s str> {
    let foreign = probed_names(tokens).into_iter().filter(|name| hints::is_foreign(name));
    foreign.chain(tested_names(tokens)).collect()
}

/// The line of a script that is running.
pub(super) struct Location(Arc<Outline>, usize);

impl Location {
    /// Returns `None` if no script of the bucket is running, or a third-party one, whose idioms are unknown.
    pub(super) fn running(host: &Host, lua: &Lua) -> mlua::Result<Option<Self>> {
        let Some((name, line)) = stack::innermost(lua).filter(|(name, _)| !is_vendored(name))
        else {
            return Ok(None);
        };
        let Some(script) = host.session()?.modules.script(&name) else { return Ok(None) };
        let is_quick = || {
            script.source.len() <= QUICK_SOURCE_BYTES_MAX
                && compiled::ready(&script.sha256).is_some()
        };
        let outline = match OUTLINES.get(&script.sha256) {
            Some(outline) => Ok(outline),
            None if host.may_compile.get() || is_quick() => compile::checked(&name, &script.source)
                .map(|bytecode| Arc::new(Outline::new(&script.source, &bytecode)))
                .inspect(|outline| OUTLINES.insert(script.sha256, Arc::clone(outline))),
            None => Err(Error::Overloaded("the script is not loaded".to_owned())),
        };
        outline
            .map(|outline| Some(Location(outline, line)))
            .map_err(|error| host.budget.fail(error))
    }

    /// Returns true if the script reads a global by its name, and assigns it nowhere.
    pub(super) fn never_assigns(&self, global: &str) -> bool {
        self.0.unassigned.contains(global)
    }

    /// Tells how the script uses the global of an assignment. One in another script counts as tested.
    pub(super) fn use_of_global(&self, line: usize, constant: u32) -> Option<Use> {
        self.0.assignments.get(&(line, constant)).copied().unwrap_or(Some(Use::Test))
    }

    /// Returns true if the line calls a function with this name.
    pub(super) fn calls(&self, name: &str) -> bool {
        self.first_expansion(name).is_some()
    }

    fn first_expansion(&self, name: &str) -> Option<usize> {
        self.0
            .calls
            .range((self.1, name.into(), 0)..=(self.1, name.into(), usize::MAX))
            .next()
            .map(|(.., last)| *last)
    }

    /// Returns true if the argument at a position may be a further result of another, such as the count from `gsub`.
    pub(super) fn expands_into(&self, function: &str, position: usize) -> bool {
        let name = function.rsplit(['.', ':']).next().unwrap_or(function);
        match self.first_expansion(name) {
            Some(last) => last < position,
            // The script calls it by another name.
            None => self.0.expanding.contains(&self.1),
        }
    }
}

/// Returns true if the running line passes a `kvdb.key` to a function as a prefix that also covers longer names. Integers and
/// UUIDs have a fixed width.
pub(crate) fn is_open_prefix(
    host: &Host,
    lua: &Lua,
    function: &str,
    prefix: &[u8],
) -> mlua::Result<bool> {
    let last = prefix.rsplit(|byte| *byte == b':').next().unwrap_or_default();
    let is_uuid =
        last.len() == 36 && last.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-');
    if last.is_empty() || is_integer(last) || is_uuid {
        return Ok(false);
    }
    Ok(Location::running(host, lua)?.is_some_and(|Location(outline, line)| {
        outline.open_prefixes.contains(&(line, function.into()))
    }))
}

/// Rejects an argument that a function ignores, unless it is only a further result of another call.
pub(super) fn reject_ignored(
    host: &Host,
    lua: &Lua,
    function: &str,
    position: usize,
    message: impl FnOnce() -> String,
) -> mlua::Result<()> {
    match Location::running(host, lua)? {
        Some(place) if !place.expands_into(function, position) => {
            Err(stack::raise(lua, &message()))
        }
        _ => Ok(()),
    }
}
