//! Parses the arguments of the golden scripts' commands.

use kvdb_rows::kv::{CommandId, Key, ScriptMode, ScriptName};

use super::*;
use crate::access::token::TokenRequest;
use crate::operations::operation::{Condition, Operation};
use crate::policy::permission::parse_permissions;
use crate::transaction::Lifetime;
use crate::values::number::Number;

pub(super) fn parse_operation(args: &mut ArgumentConsumer) -> ScriptResult<Operation> {
    operation_of(next(args)?, args)
}

pub fn operation_of(verb: &str, args: &mut ArgumentConsumer) -> ScriptResult<Operation> {
    let condition = match (args.take_key("if-match"), args.take_key("if-none-match")) {
        (Some("*"), None) => Condition::Present,
        (Some(version), None) => Condition::Version(version.parse()?),
        (None, Some("*")) => Condition::Absent,
        (None, None) => Condition::Any,
        other => return Err(format!("no such condition: {other:?}").into()),
    };
    let name = next(args)?;
    Ok(match verb {
        "set" => Operation::Set {
            key: parse_key(name)?,
            value: value(args)?.into(),
            content_type: args.take_key("type").map(str::to_owned),
            lifetime: lifetime(args)?,
            condition,
        },
        "incr" => {
            let by = Number::parse(next(args)?.as_bytes())?;
            let lifetime = lifetime(args)?;
            Operation::Increment { key: parse_key(name)?, by, lifetime, condition }
        }
        "delete" => Operation::Delete { key: parse_key(name)?, condition },
        "put-script" => {
            let mode = ScriptMode {
                readonly: args.take_key("mode").is_some_and(|mode| mode == "readonly"),
                as_owner: false,
            };
            Operation::PutScript {
                name: ScriptName::parse(name)?,
                source: value(args)?,
                mode,
                condition,
            }
        }
        "roll-back" => {
            let version = next(args)?.parse()?;
            Operation::RollBack { name: ScriptName::parse(name)?, version }
        }
        "mint" => {
            let words = args.take_key("permissions").unwrap_or("read").split(',');
            let (permissions, execute) = parse_permissions(words)?;
            let ttl = args.take_key("ttl").map_or(Ok(60), str::parse)?;
            let prefix = Bytes::copy_from_slice(name.as_bytes());
            Operation::MintToken(TokenRequest { prefix, permissions, execute, ttl })
        }
        "revoke" => Operation::RevokeToken { id: name.to_owned() },
        "delete-script" => Operation::DeleteScript { name: ScriptName::parse(name)? },
        other => return Err(format!("no operation {other}").into()),
    })
}

pub(super) fn lifetime(args: &mut ArgumentConsumer) -> ScriptResult<Lifetime> {
    match args.take_key("ttl") {
        Some(seconds) => Ok(Lifetime::of_seconds(seconds.parse()?)?),
        None => Ok(Lifetime::Default),
    }
}

pub fn next<'a>(args: &mut ArgumentConsumer<'a>) -> ScriptResult<&'a str> {
    args.next_pos().ok_or_else(|| "an argument is missing".into())
}

pub(super) fn value(args: &mut ArgumentConsumer) -> ScriptResult<String> {
    match args.take_key("size") {
        Some(size) => Ok("x".repeat(size.parse()?)),
        None => next(args).map(str::to_owned),
    }
}

pub(super) fn parse_key(text: &str) -> Result<Key> {
    Key::parse(text.to_owned())
}

pub(super) fn parse_id(text: &str) -> ScriptResult<CommandId> {
    let (term, seq) = text.split_once('.').ok_or("an id is TERM.SEQ")?;
    Ok(CommandId { term: term.parse()?, seq: seq.parse()? })
}
