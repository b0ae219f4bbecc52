//! Finds checks that let wrong data through: triggers that skip changes, and patterns in another syntax than Lua's.

use super::finding::Finding;
use super::parameters::LOOK_AHEAD;
use crate::script::luau::blocks::{Blocks, Edge};
use crate::script::luau::lexer::Located;
use crate::script::luau::lexer::Token::{Sign, Text, Word};

const EARLY_EXIT: &str = "this accepts the remaining changes unseen: write `continue` to go on with the next one, or `break` to stop on purpose";
const REGULAR_EXPRESSION: &str = "`pattern` is a Lua pattern, and no regular expression: write `%d`, `%s` and `%w`, and use `min` and `max` for a length";

/// Finds the places that leave a loop over `kvdb.changes()` without rejecting the write.
pub(super) fn early_exits(tokens: &[Located<'_>]) -> Vec<Finding> {
    // Each open block is true if it belongs to such a loop, and not to a function within it.
    let (mut blocks, mut findings, mut rejects) = (Vec::new(), Vec::new(), false);
    let is_rejection = |(_, token): &Located<'_>| matches!(token, Word(word) if matches!(*word, "abort" | "error") || word.parse().is_ok_and(|status: u16| (400..600).contains(&status)));
    let (mut edges, mut iterator) = (Blocks::default(), None);
    for (at, located @ (start, token)) in tokens.iter().enumerate() {
        let (Word(word), (before, after), is_in_loop) =
            (*token, tokens.split_at(at), blocks.last() == Some(&true))
        else {
            continue;
        };
        rejects =
            is_rejection(located) || rejects && !matches!(word, "then" | "else" | "do" | "end");
        let begins_loop = word == "do"
            && match before {
                [.., (_, Word("kvdb")), _, (_, Word("changes")), _, _] => true,
                [.., (_, Word("in")), (_, Word(name))] => iterator == Some(*name),
                _ => false,
            };
        match edges.edge(word, before) {
            Some(Edge::Block) => blocks.push(begins_loop || is_in_loop),
            Some(Edge::Function) => blocks.push(false),
            Some(Edge::End) => _ = blocks.pop(),
            None => {}
        }
        match (word, before) {
            ("changes", [.., (_, Word(name)), (_, Sign("=")), (_, Word("kvdb")), _]) => {
                iterator = Some(*name)
            }
            ("return", _) | ("exit" | "respond", [.., (_, Word("kvdb")), _])
                if is_in_loop && !rejects =>
            {
                let mut rest = after
                    .iter()
                    .take(6)
                    .take_while(|(_, token)| !matches!(token, Word("end" | "else" | "elseif")));
                // A function that returns what it has found is a search.
                let is_search = word == "return"
                    && matches!(after, [(_, Word(value)), ..] if !matches!(*value, "end" | "else" | "elseif"))
                    && before
                        .iter()
                        .rev()
                        .take(LOOK_AHEAD)
                        .any(|(_, token)| *token == Word("function"))
                    && blocks.contains(&false);
                if !is_search && !rest.any(is_rejection) {
                    findings.push(Finding {
                        span: *start..start + word.len(),
                        message: EARLY_EXIT.to_owned(),
                    });
                }
                rejects = true;
            }
            _ => {}
        }
    }
    findings
}

pub(super) fn regular_expressions(source: &str, tokens: &[Located<'_>]) -> Vec<Finding> {
    let is_count = |rest: &str| {
        rest.split_once('}').is_some_and(|(count, _)| {
            count.split_terminator(',').next().is_some_and(|least| least.parse::<u32>().is_ok())
        })
    };
    let is_foreign = |text: &str| {
        text.split('\\').skip(1).any(|rest| rest.starts_with(['d', 's', 'w', 'D', 'S', 'W']))
            || text.replace("%{", "").split('{').skip(1).any(is_count)
    };
    let declares = tokens.iter().any(|(_, token)| matches!(token, Text("string" | "string?")));
    let check = |window: &[Located<'_>]| {
        let [(_, Sign("," | "{")), (_, Word("pattern")), (_, Sign("=")), (at, value)] = window
        else {
            return None;
        };
        let text = match value {
            Text(text) => text,
            Sign("[[") => source.get(*at..)?.split("]]").next()?.split("]=").next()?,
            _ => return None,
        };
        (declares && is_foreign(text))
            .then(|| Finding { span: *at..at + text.len(), message: REGULAR_EXPRESSION.to_owned() })
    };
    tokens.windows(4).filter_map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::luau::lexer::tokens;

    #[test]
    fn only_an_accepting_exit_from_the_loop_is_reported() {
        for (body, expected) in [
            ("if c.event ~= 'set' then return end kvdb.abort(400)", 1),
            ("if x then kvdb.abort(400) end if y then kvdb.exit() end", 1),
            ("for i = 1, 2 do return kvdb.respond(200, 1) end", 1),
            ("local v = if a then 1 else if b then 2 else 3 if v then kvdb.exit(204) end", 1),
            ("if x then continue elseif y then break end", 0),
            ("if x then return kvdb.abort(400, 'no') else kvdb.exit(409) end", 0),
            ("if x then kvdb.status = 422 return end", 0),
            ("table.sort(t, function(a, b) if a then return b end end)", 0),
        ] {
            for start in ["for c in kvdb.changes()", "local all = kvdb.changes() for c in all"] {
                let source =
                    format!("if z then return end {start} do {body} end for c in t do return end");
                assert_eq!(early_exits(&tokens(&source)).len(), expected, "{source}");
            }
        }
    }

    #[test]
    fn only_the_syntax_of_regular_expressions_is_reported() {
        let foreign = [r"[^@\s]+", r"\\d+", r"\w", "[0-9]{5}", "%a{2,}", "%a{2,8}"]
            .map(|pattern| (pattern, 1));
        for (pattern, expected) in foreign
            .into_iter()
            .chain(["%d+", r"[^\n]+", "{%w+}", "%{1}", "%b{}"].map(|pattern| (pattern, 0)))
        {
            for (open, close) in [("'", "'"), ("[[", "]]"), ("[=[", "]=]")] {
                let source = format!(
                    "kvdb.input({{p = {{'string', pattern = {open}{pattern}{close}}}}}) t = {{1}}"
                );
                assert_eq!(
                    regular_expressions(&source, &tokens(&source)).len(),
                    expected,
                    "{source}"
                );
            }
        }
    }
}
