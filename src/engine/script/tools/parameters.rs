//! Finds the parameters of a request that a source uses without testing them.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use crate::script::luau::calls::Call;
use crate::script::luau::lexer::Located;
use crate::script::luau::lexer::Token::{Sign, Text, Word};

/// A search looks at no more tokens than this, so that the work stays linear.
pub(super) const LOOK_AHEAD: usize = 256;

const FILTER: &str = "if the request lacks this value, the list is shorter and matches more records: read it from the result of `kvdb.input`, or wrap it in `assert`";

/// The names in a source that hold parameters, regardless of their scopes.
#[derive(Default)]
pub(super) struct Inputs<'s> {
    /// The variables and fields that a condition, an `assert` or a concatenation tests.
    tested: BTreeSet<&'s str>,
    /// The variables and function parameters that get a field of the request, with the name of that field.
    fields: BTreeMap<&'s str, &'s str>,
    /// The variables that get such a field without a conversion.
    copies: BTreeMap<&'s str, &'s str>,
    /// The names that `kvdb.input` declares.
    declared: BTreeSet<&'s str>,
}

impl<'s> Inputs<'s> {
    pub(super) fn of(tokens: &'s [Located<'s>]) -> Self {
        let (mut inputs, mut functions) = (Inputs::default(), BTreeMap::new());
        for at in 0..tokens.len() {
            if let (before, [(_, Word(name)), (_, Sign("=")), rest @ ..]) = tokens.split_at(at)
                && !matches!(before, [.., (_, Sign("{" | "."))])
            {
                inputs.copies.extend(request_path(rest).map(|field| (*name, field)));
            }
            inputs.tested.extend(tested_in_passing(tokens.split_at(at).1));
            match tokens.split_at(at).1 {
                [(_, Word("assert")), (_, Sign("(")), (_, Word("tonumber")), _, rest @ ..]
                | [(_, Word("assert" | "type" | "typeof")), (_, Sign("(")), rest @ ..] => {
                    inputs.tested.extend(path(rest).map(|(name, _)| name))
                }
                [(_, Word(name)), (_, Word("then" | "or" | "and") | Sign("~" | "..")), ..]
                | [(_, Word(name)), (_, Sign(")")), (_, Word("then" | "or" | "and")), ..]
                | [
                    (_, Word(name)),
                    (_, Sign("[")),
                    (_, Text(_)),
                    _,
                    (_, Word("then" | "or" | "and") | Sign("~" | "=")),
                    ..,
                ]
                | [(_, Word(name)), (_, Sign("=")), (_, Sign("=")), ..] => {
                    _ = inputs.tested.insert(name)
                }
                [(_, Word("kvdb")), _, (_, Word("input")), rest @ ..] => {
                    let pairs = rest.windows(2).take(LOOK_AHEAD);
                    for pair in pairs.take_while(|pair| !matches!(pair, [(_, Sign(")")), _])) {
                        if let [(_, Word(name)), (_, Sign("="))] = pair {
                            inputs.declared.insert(name);
                        }
                    }
                }
                [(_, Word("function")), (_, Word(name)), (_, Sign("(")), rest @ ..] => {
                    _ = functions.insert(*name, rest)
                }
                [(_, Word(name)), (_, Sign("=")), rest @ ..]
                    if !matches!(tokens.split_at(at).0, [.., (_, Sign("{" | "," | "."))]) =>
                {
                    inputs.fields.extend(field(rest).map(|(field, _)| (*name, field)));
                }
                [(_, Word(name)), (_, Sign("(")), arguments @ ..]
                    if functions.contains_key(name) =>
                {
                    let items = |list: &'s [Located<'s>]| {
                        let list = list.get(..LOOK_AHEAD).unwrap_or(list);
                        list.split(|(_, token)| *token == Sign(")"))
                            .take(1)
                            .flat_map(|list| list.split(|(_, token)| *token == Sign(",")))
                    };
                    for pair in items(functions.get(name).copied().unwrap_or_default())
                        .zip(items(arguments))
                    {
                        if let ([(_, Word(parameter)), ..], argument) = pair {
                            inputs
                                .fields
                                .extend(field(argument).map(|(field, _)| (*parameter, field)));
                        }
                    }
                }
                _ => {}
            }
        }
        // A test of a variable or of a helper's parameter is one of the field that it holds.
        let held = inputs.fields.iter().filter(|(name, _)| inputs.tested.contains(*name));
        let held: Vec<_> = held.map(|(_, field)| *field).collect();
        inputs.tested.extend(held);
        inputs
    }

    /// Finds an untested parameter at the end of a query's filter.
    pub(super) fn optional_filter(&self, tokens: &[Located<'s>], call: Call) -> Option<Finding> {
        let [.., (_, Sign(":")), (_, Word("list" | "count" | "rank"))] = tokens.get(..call.open)?
        else {
            return None;
        };
        let arguments = tokens.get(call.open..=call.close)?;
        let end = arguments.iter().take(LOOK_AHEAD).position(|(_, token)| *token == Sign("}"))?;
        let mut items = arguments.get(..end)?.rsplit(|(_, token)| matches!(token, Sign("{" | ",")));
        let last = items.find(|item| !item.is_empty())?;
        let field = match last {
            [(_, Word(name))] if !self.tested.contains(name) => *self.copies.get(name)?,
            [(_, Word("tonumber")), _, path @ ..] | path => request_path(path)?,
        };
        let has_operator =
            last.iter().any(|(_, token)| matches!(token, Word("or") | Sign(".." | "=")));
        let (at, Word(text) | Sign(text)) = last.last()? else { return None };
        let span = last.first()?.0..at + text.len();
        (!has_operator && !self.tested.contains(field) && !self.declared.contains(field))
            .then(|| Finding { span, message: FILTER.to_owned() })
    }

    /// Returns the end of the expression that begins here, if it is a parameter that nothing tests.
    pub(super) fn unchecked_end(&self, tokens: &[Located<'s>], at: usize) -> Option<usize> {
        let (name, length) = match tokens.split_at(at).1 {
            [(_, Word(name)), ..]
                if self.fields.contains_key(name) && !self.tested.contains(name) =>
            {
                (*self.fields.get(name)?, 1)
            }
            rest => field(rest)?,
        };
        (!self.tested.contains(name) && !self.declared.contains(name)).then_some(at + length)
    }
}

/// The name at the beginning of the tokens, if a method call would fail on its nil, or if it ends a condition such as `assert(a and b)`.
fn tested_in_passing<'s>(tokens: &[Located<'s>]) -> Option<&'s str> {
    match tokens {
        [(_, Word(name)), (_, Sign(":")), (_, Word(_)), (_, Sign("(")), ..] => Some(name),
        [(_, Word("and")), rest @ ..] => {
            let (name, length) = path(rest)?;
            matches!(rest.get(length), Some((_, Sign("," | ")")))).then_some(name)
        }
        _ => None,
    }
}

/// The last name of a path such as `a.b.c` at the beginning of the tokens, and the number of its tokens.
fn path<'s>(tokens: &[Located<'s>]) -> Option<(&'s str, usize)> {
    let dots =
        tokens.iter().skip(1).step_by(2).take_while(|(_, token)| *token == Sign(".")).count();
    if let (_, Word(name)) = tokens.get(2 * dots)? { Some((name, 2 * dots + 1)) } else { None }
}

/// The same for a field of the request, also within `tonumber`.
fn field<'s>(tokens: &[Located<'s>]) -> Option<(&'s str, usize)> {
    let (name, length) = match tokens {
        [(_, Word("tonumber" | "tostring")), (_, Sign("(")), rest @ ..]
            if matches!(rest, [(_, Word("kvdb")), ..]) =>
        {
            field(rest).map(|(name, length)| (name, length + 3))?
        }
        [(_, Word("kvdb")), _, (_, Word("var")), (_, Sign(".")), ..]
        | [
            (_, Word("kvdb")),
            _,
            (_, Word("req")),
            _,
            (_, Word("json" | "headers" | "cookies")),
            (_, Sign(".")),
            ..,
        ] => path(tokens)?,
        _ => return None,
    };
    may_be_nil(name, tokens.get(length)).then_some((name, length))
}

/// The same for a path below the request, which may continue in brackets.
fn request_path<'s>(tokens: &[Located<'s>]) -> Option<&'s str> {
    let is_of_request = matches!(
        tokens,
        [(_, Word("kvdb")), _, (_, Word("var")), ..]
            | [(_, Word("kvdb")), _, _, _, (_, Word("json" | "headers" | "cookies")), ..]
    );
    let (name, length) = is_of_request.then(|| path(tokens))??;
    may_be_nil(name, tokens.get(length)).then_some(name)
}

/// The node always sets the address, and a method call fails on nil.
fn may_be_nil(name: &str, next: Option<&Located<'_>>) -> bool {
    name != "remote_addr" && !matches!(next, Some((_, Sign(":"))))
}
