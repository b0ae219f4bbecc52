//! Finds out how a script goes on to use a result of the running host function.
//!
//! It follows the result through the bytecode of the caller, on every path, and through each `return` into the next
//! caller. That takes no preparation, so it costs nothing until a function has to ask. The opcodes are those of Luau's
//! `Bytecode.h`.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use mlua::{Function, Lua};

use super::bytecode::LONG;
use super::fallible;
use super::layout::{Instruction, waiting_call};

/// One use of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::script) enum Use {
    /// A test for nil or false.
    Test,
    /// `result[1]`.
    FirstItem,
    /// It is among all the results that become the last arguments of a call, or the last items of a table.
    Expanded,
    /// It is returned to something that is no Lua function, such as the end of the script.
    Returned,
    /// It is stored in a global, which has this constant of the function as its name. Only the whole script shows its uses.
    Global {
        line: usize,
        constant: u32,
    },
    Other,
}

/// A register that holds the result before an instruction.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Place {
    /// The depth of the function on the stack; the host function has 0.
    level: usize,
    at: Instruction,
    register: usize,
    /// True for one of an open number of results, unless it has been in a variable.
    is_expanded: bool,
    /// The register of the `true` that `pcall` has put before the result. A branch for `false` is never taken.
    success: Option<usize>,
    /// True for a variable that existed before the call, which a closure may read.
    is_assigned: bool,
}

/// The uses that a script makes of a result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::script) enum Uses {
    None,
    /// A loop can make the call again before the result is used, so only its last result is.
    AfterLoop,
    Some,
}

/// Finds the uses that `counts` accepts of the result at a position, from 0. Also returns the instructions that were read.
pub(in crate::script) fn find_uses(
    lua: &Lua,
    position: usize,
    counts: impl Fn(Use) -> mlua::Result<bool>,
) -> mlua::Result<(Uses, usize)> {
    let mut walk = Walk { lua, open: Vec::new(), seen: HashSet::new(), loops: Vec::new() };
    if walk.deliver(1, position, true).map_or(Ok(false), &counts)? {
        return Ok((Uses::Some, 0));
    }
    let mut users = Vec::new();
    while let Some(place) = walk.open.pop() {
        let (open, loops) = (walk.open.len(), walk.loops.len());
        if walk.step(place).map_or(Ok(false), &counts)? {
            // A path ends at its first use.
            for later in walk.open.drain(open..) {
                walk.seen.remove(&later);
            }
            walk.loops.truncate(loops);
            users.push(place);
        }
    }
    let is_used_within = |(level, body): &(usize, RangeInclusive<Instruction>)| {
        users
            .iter()
            .any(|user| user.level < *level || user.level == *level && body.contains(&user.at))
    };
    let uses = match walk.loops.iter().all(is_used_within) {
        _ if users.is_empty() => Uses::None,
        true => Uses::Some,
        false => Uses::AfterLoop,
    };
    Ok((uses, walk.seen.len()))
}

struct Walk<'l> {
    lua: &'l Lua,
    open: Vec<Place>,
    seen: HashSet<Place>,
    /// The level and the body of each loop that can repeat the call while its result is unused.
    loops: Vec<(usize, RangeInclusive<Instruction>)>,
}

impl Walk<'_> {
    fn visit(&mut self, place: Place) {
        if self.seen.insert(place) {
            self.open.push(place);
        }
    }

    /// Hands a result to the function at a level.
    fn deliver(&mut self, mut level: usize, mut position: usize, is_expanded: bool) -> Option<Use> {
        let is_protected = self.is_protected_call(level);
        // `pcall` is Luau's function within our own, and puts `true` before the results.
        while self.is_protected_call(level) {
            (level, position) = (level + 2, position + 1);
        }
        let Some(at) = Instruction::pending_call(self.lua, level) else {
            return Some(Use::Returned);
        };
        let success = is_protected.then_some(usize::from(at.word().to_le_bytes()[1]));
        let call = Place { level, at, register: 0, is_expanded, success, is_assigned: false };
        self.take_result(call, position);
        None
    }

    /// Goes on after a call, if that keeps the result at a position.
    fn take_result(&mut self, call: Place, position: usize) {
        let [_, first, _, count] = call.at.word().to_le_bytes().map(usize::from);
        if count == 0 || position + 1 < count {
            let is_expanded = call.is_expanded && count == 0;
            self.visit(Place {
                at: call.at.next(),
                register: first + position,
                is_expanded,
                ..call
            });
        }
    }

    /// Returns `n` if a call with its function in this register is `select(n, …)`.
    fn selected_from(&self, place: Place, function: usize) -> Option<usize> {
        let select: Function = fallible::globals(self.lua).ok()?.raw_get("select").ok()?;
        waiting_call(self.lua, place.level, function)
            .filter(|(function, first)| *function == select.to_pointer() && *first >= 1.0)
            .map(|(_, first)| first as usize)
    }

    fn is_protected_call(&self, level: usize) -> bool {
        let is_protected = self.lua.inspect_stack(level, |frame| {
            frame.source().what == "C"
                && matches!(frame.names().name.as_deref(), Some("pcall" | "xpcall"))
        });
        is_protected == Some(true)
    }

    /// Follows the result through one instruction, and returns the use that this makes of it.
    fn step(&mut self, place: Place) -> Option<Use> {
        let (word, followed) = (place.at.word(), place.register);
        let [operation, a, b, c] = word.to_le_bytes().map(usize::from);
        let is_long = LONG.contains(&(operation as u8));
        let next = place.at.next();
        let Effect { used, overwrites, flow } = match operation {
            MOVE if followed == b => {
                self.visit(Place { at: next, register: a, is_assigned: true, ..place });
                Effect::default()
            }
            RETURN if is_among(followed, a, b) => {
                return self.deliver(place.level + 1, followed - a, place.is_expanded);
            }
            RETURN => return None,
            CALL if b == 0
                && followed >= a + 2
                && let Some(first) = self.selected_from(place, a) =>
            {
                let position = (followed - a - 1).checked_sub(first)?;
                // A result that is selected on purpose is as good as one with a name.
                let is_expanded = place.is_expanded && position > 0;
                self.take_result(Place { is_expanded, success: None, ..place }, position);
                return None;
            }
            SET_GLOBAL if followed == a => {
                let line =
                    self.lua.inspect_stack(place.level, |frame| frame.current_line()).flatten();
                let constant = place.at.after(1).word();
                let used = Some(Use::Global { line: line.unwrap_or(0), constant });
                Effect { used, ..Effect::default() }
            }
            JUMP_IF if place.success == Some(a) => {
                Effect { flow: Flow::Jump(word.cast_signed() >> 16), ..Effect::default() }
            }
            JUMP_IF_NOT if place.success == Some(a) => Effect::default(),
            _ => effect(
                place,
                [operation, a, b, c],
                if is_long { place.at.after(1).word() } else { 0 },
            ),
        };
        let (is_next, distance) = match flow {
            Flow::Next => (true, None),
            Flow::Branch => (true, Some(word.cast_signed() >> 16)),
            Flow::Jump(distance) => (false, Some(distance)),
        };
        let targets = is_next
            .then_some(next)
            .into_iter()
            .chain(distance.map(|words| place.at.after(1 + words)));
        let body = distance.map(|words| place.at.after(1 + words)..=place.at).filter(|body| {
            !body.is_empty()
                && Instruction::pending_call(self.lua, place.level)
                    .is_some_and(|call| body.contains(&call))
        });
        self.loops.extend(body.filter(|_| !overwrites).map(|body| (place.level, body)));
        // Any other instruction on that register may change it.
        let success = place
            .success
            .filter(|success| *success != a || matches!(operation, JUMP_IF | JUMP_IF_NOT));
        targets.filter(|_| !overwrites).for_each(|at| self.visit(Place { at, success, ..place }));
        used
    }
}

const MOVE: usize = 6;
const SET_GLOBAL: usize = 8;
const CALL: usize = 21;
const RETURN: usize = 22;
const JUMP_IF: usize = 25;
const JUMP_IF_NOT: usize = 26;

/// The effect of an instruction on one register.
#[derive(Default)]
struct Effect {
    used: Option<Use>,
    overwrites: bool,
    flow: Flow,
}

#[derive(Default)]
enum Flow {
    #[default]
    Next,
    /// To the next instruction, or by the distance in this one.
    Branch,
    Jump(i32),
}

/// Returns true for a register of a list. `count` is its length plus one, or 0 if it is open.
fn is_among(register: usize, first: usize, count: usize) -> bool {
    register >= first && (count == 0 || register + 1 < first + count)
}

fn effect(place: Place, [operation, a, b, c]: [usize; 4], extra: u32) -> Effect {
    let (followed, word) = (place.register, place.at.word().cast_signed());
    let reads = |registers: &[usize]| registers.contains(&followed).then_some(Use::Other);
    let tests = |register| (followed == register).then_some(Use::Test);
    let in_list = |first, count| {
        is_among(followed, first, count).then_some(if place.is_expanded {
            Use::Expanded
        } else {
            Use::Other
        })
    };
    let into_a = |used| Effect { used, overwrites: followed == a, flow: Flow::Next };
    let only = |used, flow| Effect { used, overwrites: false, flow };
    match operation {
        // NOP, PREPVARARGS, COVERAGE, and the FASTCALLs, which an ordinary call follows.
        0 | 60 | 65 | 68 | 69 | 73..=75 | 89 => Effect::default(),
        // Loads of constants, globals, upvalues, tables and closures, and MOVE from another register.
        2 | 4..=7 | 9 | 12 | 19 | 53 | 54 | 64 | 66 => into_a(None),
        // LOADB
        3 => Effect { flow: Flow::Jump(c as i32), ..into_a(None) },
        // SETGLOBAL, SETUPVAL
        8 | 10 => only(reads(&[a]), Flow::Next),
        // CLOSEUPVALS
        11 => only((place.is_assigned && followed >= a).then_some(Use::Other), Flow::Next),
        // GETTABLE, and arithmetic on two registers.
        13 | 33..=38 | 81 => into_a(reads(&[b, c])),
        // SETTABLE
        14 => only(reads(&[a, b, c]), Flow::Next),
        // GETTABLEN
        17 if c == 0 => into_a((followed == b).then_some(Use::FirstItem)),
        // The other reads of a field, arithmetic with a constant, MINUS and LENGTH.
        15 | 17 | 39..=44 | 51 | 52 | 82 | 83 => into_a(reads(&[b])),
        // The other writes of a field.
        16 | 18 | 84 => only(reads(&[a, b]), Flow::Next),
        // NAMECALL
        20 | 85 => Effect { overwrites: followed == a || followed == a + 1, ..into_a(reads(&[b])) },
        // CALL and CALLFB, whose list includes the function.
        21 | 87 => Effect {
            overwrites: followed >= a,
            ..into_a(in_list(a, if b == 0 { 0 } else { b + 1 }))
        },
        // JUMP, JUMPBACK, JUMPX
        23 | 24 => only(None, Flow::Jump(word >> 16)),
        67 => only(None, Flow::Jump(word >> 8)),
        // JUMPIF, JUMPIFNOT, JUMPXEQKNIL
        25 | 26 | 77 => only(tests(a), Flow::Branch),
        // Comparisons with a register, and with a constant.
        27..=32 => only(reads(&[a, extra as usize]), Flow::Branch),
        78..=80 => only(reads(&[a]), Flow::Branch),
        // AND, OR; the same with a constant, and NOT.
        45 | 46 => into_a(tests(b).or(reads(&[c]))),
        47 | 48 | 50 => into_a(tests(b)),
        // CONCAT
        49 => into_a((b..=c).contains(&followed).then_some(Use::Other)),
        // SETLIST
        55 => Effect { overwrites: followed >= b, ..into_a(in_list(b, c)) },
        // FORNPREP, FORNLOOP
        56 | 57 => only(reads(&[a, a + 1, a + 2]), Flow::Branch),
        // FORGLOOP and the FORGPREPs. A loop over a result does not look at the results after it.
        58 => Effect { overwrites: followed > a, ..only(None, Flow::Branch) },
        59 | 61 | 76 => only(reads(&[a]), Flow::Jump(word >> 16)),
        // GETVARARGS
        63 => Effect { overwrites: is_among(followed, a, b), ..Effect::default() },
        // CAPTURE, of a local unless `a` is 2.
        70 => only(reads(&[b]).filter(|_| a != 2), Flow::Next),
        // SUBRK, DIVRK
        71 | 72 => into_a(reads(&[c])),
        // The compiler emits no others. The walk must not go on, because their length is unknown.
        _ => Effect { overwrites: true, ..into_a(Some(Use::Other)) },
    }
}
