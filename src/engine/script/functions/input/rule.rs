//! The declaration of one parameter, and its check of a value.

use std::cmp::Ordering;

use bytes::Bytes;
use mlua::{Function, Lua, LuaString, Table, Value};
use smallvec::SmallVec;

use super::DECLARATION;
use crate::script::arguments::lua_string;
use crate::script::functions::json_proxy;
use crate::script::host::Host;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::fallible::{globals, has_metatable};
use crate::script::luau::raw::{Cursor, Peeked, SECOND, Slot, Stack};
use crate::script::numbers::{self, compare, may_be_rounded};
use crate::script::value::{self, unwrapped};
use crate::values::number::Number;

/// Maximum rules within the `of` of one parameter. It also ends a declaration that contains itself.
pub(super) const RULES_MAX: usize = 128;
/// Maximum length of a text that may be a number.
const NUMBER_BYTES_MAX: usize = 1024;
/// Maximum size of the choices that a message lists.
const CHOICES_BYTES_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq)]
enum Type {
    String,
    Integer,
    Number,
    Boolean,
    List,
    Object,
}

/// A value as its source has it.
pub(super) enum Given {
    /// From a query or a form.
    Text(Bytes),
    Value(Value),
    /// The text of a JSON number that no float holds exactly.
    LongNumber(LuaString),
}

pub(super) struct Rule<'r> {
    host: &'r Host,
    lua: &'r Lua,
    array_mt: &'r Table,
    kind: Type,
    is_optional: bool,
    min: Value,
    max: Value,
    pattern: Option<LuaString>,
    one_of: Option<Table>,
    default: Value,
    of: Option<Box<Contents<'r>>>,
}

/// The option `of`.
enum Contents<'r> {
    Items(Rule<'r>),
    /// The fields of an object, and the metatable of the result.
    Fields(Vec<(Value, Rule<'r>)>, Table),
}

impl<'r> Rule<'r> {
    /// Reads `"TYPE"`, `"TYPE?"` or `{TYPE, OPTION = …}`. A message continues a sentence that begins with the parameter.
    pub(super) fn parse(
        host: &'r Host,
        lua: &'r Lua,
        array_mt: &'r Table,
        (stack, declared): (&mut Stack<'_>, Slot),
        rules_left: &mut usize,
    ) -> mlua::Result<OrMessage<Self>> {
        let has_options = stack.is_table(declared);
        let name = if has_options { stack.push_item(declared, 1) } else { declared };
        let name = stack.text(name).unwrap_or_default();
        let kind = match name.strip_suffix(b"?").unwrap_or(name) {
            b"string" => Type::String,
            b"integer" => Type::Integer,
            b"number" => Type::Number,
            b"boolean" => Type::Boolean,
            b"list" => Type::List,
            b"object" => Type::Object,
            _ => return Ok(Err("needs a type: string, integer, number, boolean, list or object, with `?` if it is optional".to_owned())),
        };
        let (min, max, pattern, one_of, default) = Default::default();
        let mut rule = Rule {
            host,
            lua,
            array_mt,
            kind,
            is_optional: name.ends_with(b"?"),
            min,
            max,
            pattern,
            one_of,
            default,
            of: None,
        };
        if !has_options {
            return Ok(Ok(rule));
        }
        let mut cursor = Cursor::default();
        while let Some((name, value)) = stack.push_next(declared, &mut cursor) {
            host.budget.charge_bytes(stack.text(value).map_or(0, <[u8]>::len))?;
            if stack.text(name) == Some(b"of") {
                match rule.parse_contents((stack, value), rules_left)? {
                    Ok(contents) => rule.of = Some(Box::new(contents)),
                    Err(problem) => return Ok(Err(format!("has an `of` that {problem}"))),
                }
            } else if !matches!(stack.peek(name), Peeked::Number(1.0)) {
                let value = stack.value(value)?;
                if let Err(problem) = rule.set_option(stack.text(name).unwrap_or_default(), value) {
                    return Ok(Err(problem));
                }
            }
            stack.remove_from(name);
        }
        Ok(rule.check_options()?.map(|()| rule))
    }

    fn parse_contents(
        &self,
        (stack, declared): (&mut Stack<'_>, Slot),
        rules_left: &mut usize,
    ) -> mlua::Result<OrMessage<Contents<'r>>> {
        let mut parse = |stack: &mut Stack<'_>, declared| {
            self.host.budget.charge(1)?;
            let Some(left) = rules_left.checked_sub(1) else {
                return Ok(Err(format!("has more than {RULES_MAX} rules")));
            };
            *rules_left = left;
            Rule::parse(self.host, self.lua, self.array_mt, (stack, declared), rules_left)
        };
        match self.kind {
            Type::List => return Ok(parse(stack, declared)?.map(Contents::Items)),
            Type::Object if stack.is_table(declared) => {}
            _ => {
                return Ok(Err(
                    "is neither the type of a list's items nor the fields of an object".to_owned(),
                ));
            }
        }
        let (mut fields, mut cursor) = (Vec::new(), Cursor::default());
        while let Some((name, field)) = stack.push_next(declared, &mut cursor) {
            match (stack.value(name)?, parse(stack, field)?) {
                (name @ Value::String(_), Ok(rule)) => fields.push((name, rule)),
                (name @ Value::String(_), Err(problem)) => {
                    return Ok(Err(format!(
                        "has a field `{:.255}` that {problem}",
                        self.shown(&name)?
                    )));
                }
                _ => return Ok(Err("has a field without a name".to_owned())),
            }
            stack.remove_from(name);
        }
        let metatable = self.lua.create_table_from([
            (DECLARATION, stack.value(declared)?),
            ("__index", stack.value(SECOND)?),
        ])?;
        Ok(Ok(Contents::Fields(fields, metatable)))
    }

    /// Checks and converts the items or fields of a value, into a new table.
    fn apply_contents(&self, value: Value) -> mlua::Result<OrMessage<Value>> {
        let (Some(contents), Some(table)) = (self.of.as_deref(), value.as_table()) else {
            return Ok(Ok(value));
        };
        let ((table, texts), result) =
            (json_proxy::open(&value)?.unwrap_or((table.clone(), None)), self.lua.create_table()?);
        let convert = |name: &Value, rule: &Rule<'_>| {
            self.host.budget.charge(1)?;
            let value: Value = table.raw_get(name)?;
            let text = texts
                .as_ref()
                .map(|texts| json_proxy::text_of(texts, name, &value))
                .transpose()?
                .flatten();
            rule.apply(
                (!value.is_nil()).then(|| text.map_or(Given::Value(value), Given::LongNumber)),
            )
        };
        let metatable = match contents {
            Contents::Items(rule) => {
                for at in 1..=table.raw_len() as i64 {
                    match convert(&Value::Integer(at), rule)? {
                        Ok(Value::Nil) => return Ok(Err(format!("item {at} is missing"))),
                        Ok(item) => result.raw_push(item)?,
                        Err(problem) => return Ok(Err(format!("item {at} {problem}"))),
                    }
                }
                self.array_mt
            }
            Contents::Fields(fields, metatable) => {
                for (name, rule) in fields {
                    match convert(name, rule)? {
                        Ok(field) => result.raw_set(name, field)?,
                        Err(problem) => {
                            return Ok(Err(format!(
                                "field `{:.255}` {problem}",
                                self.shown(name)?
                            )));
                        }
                    }
                }
                metatable
            }
        };
        result.set_metatable(Some(metatable.clone())).map(|()| Ok(Value::Table(result)))
    }

    /// Makes one list of the values of a repeated field, such as `<select multiple>`, unless they are JSON.
    #[inline]
    pub(super) fn gather(&self, values: &mut SmallVec<Given, 1>) -> mlua::Result<()> {
        if self.kind == Type::List { self.gather_list(values) } else { Ok(()) }
    }

    fn gather_list(&self, values: &mut SmallVec<Given, 1>) -> mlua::Result<()> {
        let texts = values.iter().filter_map(|given| match given {
            Given::Text(text) if !text.is_empty() => Some(text),
            _ => None,
        });
        // JavaScript sends these for a missing value or an array. With `of`, a comma may belong to the only item.
        if let [Given::Text(text)] = &values[..]
            && (self.of.is_none() && text.contains(&b',')
                || matches!(text.trim_ascii(), b"" | b"null" | b"undefined"))
        {
            return Ok(());
        }
        let is_json = |text: &Bytes| matches!(super::json_start(text), Some(b'[' | b'{'));
        if !texts.clone().all(is_json) && texts.clone().all(|text| str::from_utf8(text).is_ok()) {
            let list = self.lua.create_table()?;
            for text in texts {
                self.host.budget.charge_bytes(text.len())?;
                list.raw_push(lua_string(self.lua, text)?)?;
            }

            *values = [Given::Value(Value::Table(list))].into();
        }
        Ok(())
    }

    pub(super) fn is_boolean(&self) -> bool {
        self.kind == Type::Boolean
    }

    /// For a list from a repeated field: which of its items are blank, and so dropped.
    pub(super) fn blanks(&self, values: &[Given]) -> Option<Vec<bool>> {
        let is_blank = |given: &Given| matches!(given, Given::Text(text) if text.is_empty());
        (self.kind == Type::List && values.len() > 1).then(|| values.iter().map(is_blank).collect())
    }

    fn set_option(&mut self, name: &[u8], value: Value) -> OrMessage<()> {
        let has_size = !matches!(self.kind, Type::Boolean | Type::Object)
            && numbers::as_number(&value).is_some();
        match (name, value) {
            (b"min", value) if has_size => self.min = value,
            (b"max", value) if has_size => self.max = value,
            (b"min" | b"max", _) => return Err("has a wrong `min` or `max`: they are numbers, and limit a string, a number or a list".to_owned()),
            (b"pattern", Value::String(pattern)) if self.kind == Type::String && is_pattern(&pattern.as_bytes()) => self.pattern = Some(pattern),
            (b"pattern", _) => return Err("has a wrong `pattern`: it is a well-formed Lua pattern for a string".to_owned()),
            (b"one_of", Value::Table(list)) if list.raw_len() > 0 && !matches!(self.kind, Type::List | Type::Object) => self.one_of = Some(list),
            (b"one_of", _) => return Err("has a wrong `one_of`: it is a list of strings, numbers or booleans".to_owned()),
            (b"default", value) => self.default = value,
            _ => return Err("has an unknown option: there are `min`, `max`, `pattern`, `one_of`, `of` and `default`".to_owned()),
        }
        Ok(())
    }

    /// Finds options that contradict each other, so that the author hears of them and not a caller.
    fn check_options(&self) -> mlua::Result<OrMessage<()>> {
        if compare(&self.min, &self.max) == Some(Ordering::Greater) {
            return Ok(Err("has a `min` above its `max`".to_owned()));
        }
        for choice in self.one_of.iter().flat_map(Table::sequence_values::<Value>) {
            self.host.budget.charge(1)?;
            if !self.has_type(&choice?)? {
                return Ok(Err("has a value of another type in `one_of`".to_owned()));
            }
        }
        Ok(match &self.default {
            Value::Nil => Ok(()),
            default if !self.has_type(default)? => {
                Err("has a `default` of another type".to_owned())
            }
            default => self
                .check(default, false)?
                .and(self.apply_contents(default.clone())?.map(drop))
                .map_err(|problem| format!("has a `default` that {problem}")),
        })
    }

    /// Returns the value of the parameter, which is nil if it is optional and absent.
    pub(super) fn apply(
        &self,
        given: impl IntoIterator<Item = Given>,
    ) -> mlua::Result<OrMessage<Value>> {
        let (mut agreed, mut is_text) = (None, true);
        for given in given {
            is_text &= matches!(given, Given::Text(_));
            let Some(value) = self.convert(given)? else {
                return Ok(Err(format!("must be {}", self.expected())));
            };
            if value.is_nil() {
                continue;
            }
            if agreed.as_ref().is_some_and(|earlier| *earlier != value) {
                let how = if value.is_table() { "" } else { ", with different values" };
                return Ok(Err(format!("is given more than once{how}")));
            }
            agreed = Some(value);
        }
        let checked = match agreed.unwrap_or_default() {
            Value::Nil if self.is_optional || !self.default.is_nil() => {
                Ok(self.copy_of(&self.default)?)
            }
            Value::Nil => Err("is missing".to_owned()),
            Value::Table(list) if self.kind == Type::List && list.is_empty() => {
                let list = self.copy_of(&Value::Table(list))?;
                self.check(&list, false)?.map(|()| list)
            }
            value => self.check(&value, is_text)?.map(|()| value),
        };
        match checked {
            Ok(value) if self.of.is_some() => self.apply_contents(value),
            checked => Ok(checked),
        }
    }

    /// Copies a table, so that a script that adds to a default does not change its declaration. An empty list is encoded as `[]`.
    fn copy_of(&self, value: &Value) -> mlua::Result<Value> {
        let Some(table) = value.as_table().map(unwrapped).transpose()? else {
            return Ok(value.clone());
        };
        let copy = self.lua.create_table()?;
        table.for_each(|name: Value, value: Value| {
            self.host.budget.charge(1).and_then(|()| copy.raw_set(name, value))
        })?;
        copy.set_metatable((self.kind == Type::List).then(|| self.array_mt.clone()))?;
        Ok(Value::Table(copy))
    }

    fn expected(&self) -> &'static str {
        match self.kind {
            Type::String => "a string, in UTF-8",
            Type::Integer => "a decimal integer of at most 64 bits",
            Type::Number => "a finite decimal number",
            Type::Boolean => "true or false",
            Type::List => "a list, in JSON",
            Type::Object => "an object, in JSON",
        }
    }

    /// Returns a value as this type, nil for one that counts as absent, and `None` for a wrong one.
    fn convert(&self, given: Given) -> mlua::Result<Option<Value>> {
        match given {
            Given::Text(text)
                if matches!(self.kind, Type::List | Type::Object) && !text.is_empty() =>
            {
                let parsed = crate::script::functions::json::parse(
                    self.host,
                    self.lua,
                    self.array_mt,
                    &text,
                    true,
                )?
                .ok()
                .filter(Value::is_table);
                parsed.map_or(Ok(None), |value| self.convert(Given::Value(value)))
            }
            Given::Text(text) => self.of_text(&text),
            Given::Value(Value::String(text)) => self.of_text(&text.as_bytes()),
            Given::LongNumber(_) if self.kind == Type::String => Ok(None),
            Given::LongNumber(text) => self.of_text(&text.as_bytes()),
            Given::Value(value) if value.is_null() => Ok(Some(Value::Nil)),
            Given::Value(value) if self.kind == Type::Number => {
                Ok(numbers::as_number(&value).map(|number| Value::Number(number.as_float())))
            }
            Given::Value(value) => Ok(self.has_type(&value)?.then_some(value)),
        }
    }

    fn of_text(&self, text: &[u8]) -> mlua::Result<Option<Value>> {
        self.host.budget.charge_bytes(text.len())?;
        let is_number = || {
            text.len() <= NUMBER_BYTES_MAX
                && text.trim_ascii().len() == text.len()
                && text.is_ascii()
        };
        Ok(match (self.kind, text) {
            (Type::String, b"") if self.min.as_integer() == Some(0) => {
                Some(lua_string(self.lua, "")?)
            }
            // A form sends its blank fields too.
            (_, b"") => Some(Value::Nil),
            (Type::String, _) if text.is_ascii() || str::from_utf8(text).is_ok() => {
                Some(lua_string(self.lua, text)?)
            }
            (Type::Boolean, _) => {
                let words = ["false", "true", "0", "1", "off", "on"].into_iter();
                words
                    .map(str::as_bytes)
                    .position(|word| word.eq_ignore_ascii_case(text))
                    .map(|at| Value::Boolean(at % 2 == 1))
            }
            // The functions of `math` take only floats.
            (Type::Number, _) if is_number() => str::from_utf8(text)
                .ok()
                .and_then(|text| text.parse::<f64>().ok())
                .filter(|number| number.is_finite())
                .map(Value::Number),
            (Type::Integer, _) if is_number() => match Number::parse(text) {
                Ok(Number::Float(_)) => None,
                parsed => {
                    parsed.ok().map(|number| numbers::number(self.lua, number)).transpose()?
                }
            },
            _ => None,
        })
    }

    fn has_type(&self, value: &Value) -> mlua::Result<bool> {
        Ok(match self.kind {
            Type::String => value.is_string(),
            Type::Integer => numbers::whole(value).is_some() && !may_be_rounded(value),
            Type::Number => numbers::as_number(value).is_some(),
            Type::Boolean => value.is_boolean(),
            Type::Object => is_object(self.lua, value, self.array_mt)?,
            Type::List => match value.as_table().map(unwrapped).transpose()? {
                // A script writes an empty list as `{}`, but in a request that is an object.
                Some(table)
                    if table.is_empty()
                        && !crate::script::functions::json_origins::is_decoded(
                            self.host, &table,
                        )? =>
                {
                    true
                }
                table => table.is_some() && !is_object(self.lua, value, self.array_mt)?,
            },
        })
    }

    /// Checks the options, for a value of the right type.
    fn check(&self, value: &Value, is_text: bool) -> mlua::Result<OrMessage<()>> {
        let count = |count: usize| Value::Integer(count as i64);
        let (size, verb, unit) = match value {
            _ if self.min.is_nil() && self.max.is_nil() => (Value::Nil, "", ""),
            Value::String(text) => {
                (count(text.to_string_lossy().chars().count()), "have", " characters")
            }
            Value::Table(list) => (count(unwrapped(list)?.raw_len()), "have", " items"),
            number => (number.clone(), "be", ""),
        };
        for (bound, beyond, word) in
            [(&self.min, Ordering::Less, "least"), (&self.max, Ordering::Greater, "most")]
        {
            if !bound.is_nil() && compare(&size, bound) == Some(beyond) {
                // A browser counts a line break once towards `maxlength`, and sends it as two characters.
                let typed = value.as_string().filter(|_| is_text).map(|text| {
                    count(text.to_string_lossy().replace("\r\n", "\n").chars().count())
                });
                if typed.is_some_and(|size| compare(&size, bound) != Some(beyond)) {
                    continue;
                }
                return Ok(Err(format!("must {verb} at {word} {}{unit}", self.shown(bound)?)));
            }
        }
        if let Some(pattern) = &self.pattern
            && !self.matches(value, &pattern.as_bytes())?
        {
            return Ok(Err(format!("must match the pattern {}", pattern.to_string_lossy())));
        }
        let Some(choices) = &self.one_of else { return Ok(Ok(())) };
        if choices
            .sequence_values::<Value>()
            .any(|choice| choice.is_ok_and(|choice| choice == *value))
        {
            return Ok(Ok(()));
        }
        let mut listed = String::new();
        for choice in choices.sequence_values::<Value>() {
            listed = format!("{listed}, {}", self.shown(&choice?)?);
            if listed.len() > CHOICES_BYTES_MAX {
                return Ok(Err("is not one of the allowed values".to_owned()));
            }
        }
        Ok(Err(format!("must be one of{}", listed.split_at(1).1)))
    }

    /// Matches the whole value, with the `string.find` of scripts so that their limits apply.
    fn matches(&self, value: &Value, pattern: &[u8]) -> mlua::Result<bool> {
        let pattern = pattern.strip_prefix(b"^").unwrap_or(pattern);
        let is_anchor =
            |rest: &&[u8]| rest.iter().rev().take_while(|byte| **byte == b'%').count() % 2 == 0;
        let pattern = pattern.strip_suffix(b"$").filter(is_anchor).unwrap_or(pattern);
        let find: Function = globals(self.lua)?.raw_get::<Table>("string")?.raw_get("find")?;
        find.call((value, lua_string(self.lua, [b"^", pattern, b"$"].concat())?))
    }

    fn shown(&self, value: &Value) -> mlua::Result<String> {
        let mut text = Vec::new();
        value::print(self.lua, value, &mut text)
            .map(|_| String::from_utf8_lossy(&text).into_owned())
    }
}

/// Returns false for an unfinished escape, set or capture. Luau notices those only if a match gets that far.
fn is_pattern(mut rest: &[u8]) -> bool {
    let (mut depth, mut is_in_set) = (0_i32, false);
    while depth >= 0 {
        (rest, is_in_set, depth) = match (rest, is_in_set) {
            ([], _) => return depth == 0 && !is_in_set,
            ([b'%', b'b', _, _, rest @ ..], false) => (rest, false, depth),
            ([b'%', b'b', ..], false) | ([b'%'], _) => return false,
            ([b'%', _, rest @ ..], _) => (rest, is_in_set, depth),
            // The first character of a set may be its closing bracket.
            (
                [b'[', b'^', b']', rest @ ..] | [b'[', b']', rest @ ..] | [b'[', rest @ ..],
                false,
            ) => (rest, true, depth),
            ([b']', rest @ ..], true) => (rest, false, depth),
            ([b'(', rest @ ..], false) => (rest, false, depth + 1),
            ([b')', rest @ ..], false) => (rest, false, depth - 1),
            ([_, rest @ ..], _) => (rest, is_in_set, depth),
        };
    }
    false
}

/// Returns true for a table that is no list.
pub(super) fn is_object(lua: &Lua, value: &Value, array_mt: &Table) -> mlua::Result<bool> {
    let Some(table) = value.as_table().map(unwrapped).transpose()? else { return Ok(false) };
    Ok(table.raw_len() == 0 && !has_metatable(lua, &table, array_mt)?)
}
