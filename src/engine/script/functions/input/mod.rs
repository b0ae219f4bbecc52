//! `kvdb.input`: reads the declared parameters from the query, a form or a JSON body, or ends the call with 400.

mod rule;

use std::rc::Rc;
use std::sync::Arc;

use kvdb_rows::error::Error;
use kvdb_rows::text::{BYTE_ORDER_MARK, without_bom};
use mlua::{Lua, LuaString, Table, Value, Variadic};
use smallvec::SmallVec;

use self::rule::{Given, RULES_MAX, Rule};
use super::{json, json_proxy};
use crate::script::arguments::wrong_type;
use crate::script::call::{HttpRequest, REMOTE_ADDR};
use crate::script::host::Host;
use crate::script::kind::CallKind;
use crate::script::log::REJECTED_INPUT;
use crate::script::luau::binding::function;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::raw::{Cursor, FIRST, SECOND, Slot, Stack, THIRD, with_stack};
use crate::script::luau::stack::raise;

/// Maximum parameters of one declaration.
const PARAMETERS_MAX: usize = 256;
/// A result has room for this many from the start.
const USUAL_PARAMETERS: usize = 4;
/// The field of a result's metatable that holds its declaration.
const DECLARATION: &str = "__declared";

/// Adds the function to `kvdb`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let (array_mt, read_absent) = (array_mt.clone(), function(lua, host, read_absent)?);
    let body = move |host: &Host, lua: &Lua, (declaration, rest): (Value, Variadic<Value>)| {
        let Value::Table(declaration) = declaration else {
            return Err(wrong_type(lua, "input", 1, "table", &declaration));
        };
        // A nil in place of the table must not let the request stand in for it.
        let sources = match rest.first() {
            None => Sources::of_request(host, lua, &array_mt)?,
            Some(Value::Nil) => Sources::default(),
            Some(object) if rule::is_object(lua, object, &array_mt)? => Sources::of_object(object)?,
            Some(_) => return Err(reject(host, "the input must be an object".to_owned())),
        };
        let (checked, result): (_, Value) =
            with_stack(lua, (declaration, &read_absent, sources.object.as_ref()), |stack| {
                read(host, lua, &array_mt, &sources, stack)
            })?;
        checked.map_err(|problem| raise(lua, &format!("`kvdb.input`: {problem}")))?;
        Ok(result)
    };
    kvdb.raw_set("input", function(lua, host, body)?)
}

/// The places in which a parameter may be.
#[derive(Default)]
struct Sources {
    request: Option<Arc<HttpRequest>>,
    is_form: bool,
    /// True if the body is JSON, but `kvdb.var` has it as a form.
    is_also_form: bool,
    /// True if the body only fills in absent parameters. It may be an uploaded file.
    is_fallback: bool,
    /// True if the body looks like JSON, but is not read as that.
    has_unread_json: bool,
    object: Option<Table>,
    /// The original texts of the object's long numbers.
    texts: Option<Table>,
}

impl Sources {
    fn of_object(object: &Value) -> mlua::Result<Self> {
        let (object, texts) = match json_proxy::open(object)? {
            Some((fields, texts)) => (Some(fields), texts),
            None => (object.as_table().cloned(), None),
        };
        Ok(Sources { object, texts, ..Sources::default() })
    }

    fn of_request(host: &Host, lua: &Lua, array_mt: &Table) -> mlua::Result<Self> {
        let (request, is_line) = host
            .session()
            .map(|call| (Arc::clone(&call.request), matches!(call.kind, CallKind::BatchLine)))?;
        if let Some(why) = request.app.as_ref().and_then(|app| app.form_error.as_ref()) {
            return Err(host.budget.fail(Error::invalid(why)));
        }
        let body = request.body.trim_ascii();
        let media =
            request.headers.iter().find(|(name, _)| !body.is_empty() && name == "content-type");
        let media = media
            .and_then(|(_, value)| value.split(';').next())
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        // These are the types that curl and browsers send with JSON unless they are told otherwise. A line has no type of its own.
        let is_form = !is_line && media == "application/x-www-form-urlencoded";
        let is_default = is_line || is_form || matches!(media.as_str(), "" | "text/plain");
        let is_declared = !is_line && (media == "application/json" || media.ends_with("+json"));
        let is_fallback = !is_declared && body.starts_with(BYTE_ORDER_MARK.as_bytes());
        let parsed = (is_declared || is_default && json_start(body) == Some(b'{'))
            .then(|| json::parse(host, lua, array_mt, body, true))
            .transpose()?
            .filter(|parsed| parsed.is_ok() || !is_fallback);
        let is_json = parsed.is_some();
        let sources = match parsed {
            None => Sources::default(),
            Some(Ok(object)) if rule::is_object(lua, &object, array_mt)? => {
                Sources::of_object(&object)?
            }
            Some(Ok(_)) => return Err(reject(host, "the body must be a JSON object".to_owned())),
            Some(Err(error)) => return Err(reject(host, format!("the body is not JSON: {error}"))),
        };

        Ok(Sources {
            has_unread_json: !is_json
                && !body.is_empty()
                && json_start(body) == Some(if is_default { b'[' } else { b'{' }),
            request: Some(request),
            is_form: is_form && !is_json,
            is_also_form: is_form && is_json,
            is_fallback,
            ..sources
        })
    }

    /// The values that the query and the form have for a name.
    fn texts_of(&self, host: &Host, name: &str) -> mlua::Result<SmallVec<Given, 1>> {
        let mut values = SmallVec::new();
        if let Some(request) = &self.request {
            host.budget.charge(request.fields.len())?;
            for field in request.fields.iter().filter(|field| field.name == name) {
                values.push(Given::Text(field.value.clone()));
            }
            if values.is_empty()
                && let Some(value) = host.session()?.vars.get(name)
            {
                values.push(Given::Text(value.clone()));
            }
            // A JSON string with `&` would otherwise supply parameters. The form's values follow those of the query.
            if self.is_also_form && !values.is_empty() {
                host.budget.charge_bytes(request.body.len())?;
                let names = request
                    .body
                    .split(|byte| *byte == b'&')
                    .filter_map(|pair| pair.split(|byte| *byte == b'=').next());
                let in_form = names
                    .filter(|candidate| {
                        let spaced: Vec<_> = candidate
                            .iter()
                            .map(|byte| if *byte == b'+' { b' ' } else { *byte })
                            .collect();
                        percent_encoding::percent_decode(&spaced).eq(name.bytes())
                    })
                    .count();
                values.truncate(values.len().saturating_sub(in_form));
            }
        }
        Ok(values)
    }

    /// Describes a parameter that the caller has sent in a form in which it would count as absent.
    #[cold]
    fn unread_problem(
        &self,
        host: &Host,
        name: &str,
        rule: &Rule<'_>,
        texts: &[Given],
    ) -> mlua::Result<Option<String>> {
        let Some(request) = &self.request else { return Ok(None) };
        let is_blank = matches!(texts, [Given::Text(text)] if text.is_empty());
        let mut pairs = request.body.trim_ascii().split(|byte| *byte == b'&').take(PARAMETERS_MAX);
        if rule.is_boolean()
            && (request.flags.iter().any(|flag| flag == name)
                || is_blank && self.is_form && pairs.any(|pair| pair == name.as_bytes()))
        {
            return Ok(Some(format!("has no value: send `{name}=true`")));
        }
        if !texts.is_empty() {
            return Ok(None);
        }
        let session = host.session()?;
        let has_brackets = |parameter: &str| {
            parameter.strip_prefix(name).is_some_and(|rest| rest.starts_with('['))
        };
        if session.vars.keys().take(PARAMETERS_MAX).any(|parameter| has_brackets(parameter)) {
            return Ok(Some(format!(
                "is not read from `{name}[…]`: repeat `{name}` itself, or send JSON"
            )));
        }
        let reads_body = || {
            session
                .modules
                .sources()
                .any(|script| ["req.body", "req.json"].iter().any(|read| script.1.contains(read)))
        };
        let is_named = |pair: &[u8]| {
            pair.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b"="))
        };
        let is_unread_form =
            !self.is_form && !self.is_also_form && self.object.is_none() && pairs.any(is_named);
        Ok(((self.has_unread_json || is_unread_form) && !reads_body()).then(|| {
            "is not read from a body of this type: send an object as application/json, or a form".to_owned()
        }))
    }

    /// The value that the object has for a name.
    fn field(&self, stack: &mut Stack<'_>, name: Slot) -> mlua::Result<Option<Given>> {
        let Some(object) = &self.object else { return Ok(None) };
        let field = stack.push_field_at(THIRD, name);
        let mut value = stack.value(field)?;
        // In an earlier result, an absent field would raise an error.
        if value.is_nil()
            && stack.push_metatable(THIRD).is_some()
            && declaration(stack, THIRD).is_none()
        {
            value = object.get(stack.value(name)?)?;
        }
        if value.is_nil() {
            return Ok(None);
        }
        let original = |texts| json_proxy::text_of(texts, &stack.value(name)?, &value);
        let text = self.texts.as_ref().map(original).transpose()?.flatten();
        Ok(Some(text.map_or(Given::Value(value), Given::LongNumber)))
    }
}

/// Pushes the result, above the declaration, [`read_absent`] and the object. Returns a message if the declaration is wrong.
fn read(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    sources: &Sources,
    stack: &mut Stack<'_>,
) -> mlua::Result<OrMessage<()>> {
    let (result, mut cursor) = (stack.push_record(USUAL_PARAMETERS), Cursor::default());
    let (mut problems, mut count, mut lists) = (Vec::new(), 0, Vec::new());
    while let Some((key, declared)) = stack.push_next(FIRST, &mut cursor) {
        count += 1;
        host.budget.charge(1)?;
        let rule = Rule::parse(host, lua, array_mt, (stack, declared), &mut { RULES_MAX })?;
        let name = match stack.text(key).map(str::from_utf8) {
            _ if count > PARAMETERS_MAX => {
                return Ok(Err(format!("it takes at most {PARAMETERS_MAX} parameters")));
            }
            Some(Ok(REMOTE_ADDR)) if sources.request.is_some() => {
                return Ok(
                    Err("`remote_addr` is no parameter: read `kvdb.var.remote_addr`".into()),
                );
            }
            Some(Ok(name)) if name.len() <= 255 => name,
            _ => {
                let example = "as in `{user = \"string\"}`";
                return Ok(Err(format!("each parameter needs a name and a type, {example}")));
            }
        };
        let value = match &rule {
            Ok(rule) => {
                let mut texts = sources.texts_of(host, name)?;
                let mut unread = None;
                // A parameter that came once, as nearly all do, needs neither check.
                if texts.len() != 1 || rule.is_boolean() {
                    unread = sources.unread_problem(host, name, rule, &texts)?;
                    lists.extend(rule.blanks(&texts).map(|blanks| (name.to_owned(), blanks)));
                }
                rule.gather(&mut texts)?;
                let field =
                    sources.field(stack, key)?.filter(|_| texts.is_empty() || !sources.is_fallback);
                match unread.filter(|_| field.is_none()) {
                    Some(problem) => Err(problem),
                    None => rule.apply(texts.into_iter().chain(field))?,
                }
            }
            Err(problem) => return Ok(Err(format!("`{name}` {problem}"))),
        };
        let name = || String::from_utf8_lossy(stack.text(key).unwrap_or_default());
        let value = value.map_err(|problem| problems.push(format!("`{}` {problem}", name())));
        stack.remove_from(declared);
        stack.push(&value.unwrap_or_default())?;
        stack.pop_field(result);
    }
    if lists.len() > 1 {
        problems.extend(out_of_step(&lists));
    }
    if !problems.is_empty() {
        problems.sort_unstable();
        return Err(reject(host, problems.join("\n")));
    }
    let metatable = stack.push_record(2);
    for (name, value) in [(DECLARATION, FIRST), ("__index", SECOND)] {
        stack.push_text(name);
        stack.push_copy(value);
        stack.pop_field(metatable);
    }
    stack.pop_metatable(result);
    Ok(Ok(()))
}

/// Finds a repeated field whose blanks would move its later items to other rows than those of a field with as many items.
#[cold]
fn out_of_step(lists: &[(String, Vec<bool>)]) -> Option<String> {
    let rows = |blanks: &[bool]| {
        Vec::from_iter(
            blanks.iter().enumerate().filter(|(_, is_blank)| !**is_blank).map(|(row, _)| row),
        )
    };
    lists.iter().filter(|(_, blanks)| blanks.contains(&true)).find_map(|(name, blanks)| {
        let these_rows = rows(blanks);
        let is_shifted = |other: &[bool]| other.len() == blanks.len() && rows(other).iter().zip(&these_rows).any(|(a, b)| a != b);
        let (other, _) = lists.iter().find(|(_, other)| is_shifted(other))?;
        Some(format!("`{name}` has a blank item, which puts it out of step with `{other}`: fill it in, or send the rows as JSON"))
    })
}

/// The first byte of a text that may be JSON.
fn json_start(text: &[u8]) -> Option<u8> {
    without_bom(text).trim_ascii_start().first().copied()
}

/// Ends the call as `kvdb.abort(400, message)` does.
fn reject(host: &Host, message: String) -> mlua::Error {
    match host.session() {
        Ok(mut session) => {
            // The rest of a line may quote the declaration, which may have stored values.
            let names =
                message.lines().filter_map(|line| line.strip_prefix('`')?.split('`').next());
            let names = Some(Vec::from_iter(names).join(", ")).filter(|names| !names.is_empty());
            let mut line =
                format!("{REJECTED_INPUT}{}", names.as_deref().unwrap_or("it is no JSON object"));
            session.secrets.values.mask_text(&mut line);
            session.log.push_advice(&line);
            session.response.abort(400, (message + "\n").into());
        }
        Err(error) => return error,
    }
    host.budget.stop()
}

/// Pushes the declaration of a table, if that is a result.
fn declaration(stack: &mut Stack<'_>, table: Slot) -> Option<Slot> {
    let metatable = stack.push_metatable(table)?;
    Some(stack.push_field(metatable, DECLARATION)).filter(|slot| stack.is_table(*slot))
}

/// Reads a field that a result does not have. That is nil for an optional parameter, and otherwise a misspelled name.
fn read_absent(_: &Host, lua: &Lua, (result, name): (Table, Value)) -> mlua::Result<()> {
    let Some(text) = name.as_string().map(LuaString::to_string_lossy) else { return Ok(()) };
    let (is_declared, ()) = with_stack(lua, result, |stack| {
        let declared =
            declaration(stack, FIRST).map(|declaration| stack.push_field(declaration, &text));
        declared.map_or(Ok(false), |slot| stack.value(slot).map(|value| !value.is_nil()))
    })?;
    match is_declared {
        true => Ok(()),
        false => Err(raise(
            lua,
            &format!(
                "`{text:.255}` is not declared in `kvdb.input`: declare it, or correct the name"
            ),
        )),
    }
}
