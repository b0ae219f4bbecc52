//! Runs the Luau side of `kvdb test`.
//!
//! A test file runs as a module in a sandbox of its own, so it has the library and the error messages of scripts. It
//! reaches the app only through a [`TestHost`]. `test_file.luau` has `test` and the methods of `t`.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{BucketId, Row, Script, ScriptMode, ScriptName, Store};
use mlua::{Function, Lua, LuaString, Table};
use sha2::{Digest, Sha256};

use crate::outbound::exchange::{Response, Send};
use crate::policy::permission::Grant;
use crate::script::call::{PreparedCall, ScriptCall};
use crate::script::host::Host;
use crate::script::kind::CallKind;
use crate::script::limits::{Limits, Watchdog};
use crate::script::luau::binding::function;
use crate::script::luau::compile;
use crate::script::luau::globals::Globals;
use crate::script::luau::stack::{LIBRARY, raise};
use crate::script::random::Entropy;
use crate::script::value;
use crate::script::vm::Vm;
use crate::transaction::Transaction;
use crate::transaction::overlay::Overlay;
use crate::values::limits::JOB_PAYLOAD_BYTES_MAX;

/// The bucket in memory that holds the files.
const FILES: BucketId = BucketId(1);
/// The script that requires a test file.
const ENTRY: &str = "kvdb-test";

/// A request of a test.
#[derive(Debug)]
pub struct TestRequest {
    /// `owner`, `write`, `read`, `anonymous` or a token, for the API. `None` for a request to the app.
    pub caller: Option<String>,
    pub method: String,
    /// The path and query. For the API, `{bucket}` stands for the test's bucket.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

/// Its response.
#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

/// The node that tests run against. An error fails the test.
pub trait TestHost {
    /// Receives the names of a file's tests, and returns the index of the one to run.
    fn select(&self, names: Vec<String>) -> Option<usize>;
    /// Sends a request. `mock` responds to its fetches, and returns `None` to fail the test.
    fn send(
        &self,
        request: TestRequest,
        mock: &mut dyn FnMut(Send) -> Option<Response>,
    ) -> std::result::Result<TestResponse, String>;
    /// The time, in Unix milliseconds.
    fn now(&self) -> u64;
    /// Begins to advance the time by seconds, or by a duration such as `1h`.
    fn advance(&self, duration: &str) -> std::result::Result<(), String>;
    /// Settles the last send, and goes on to the next one or to the end of that time.
    fn proceed(&self, response: Option<Response>) -> std::result::Result<Option<Send>, String>;
    /// Receives the values of a failed `t:eq` that are too long for its message.
    fn mismatch(&self, expected: String, actual: String);
}

/// The result of one run of a file.
pub struct TestRun {
    /// The error that ended it.
    pub result: Result<()>,
    /// The lines that it printed.
    pub log: Vec<String>,
}

/// Test files, and the modules that they may require.
pub struct TestFiles {
    vm: Vm,
    files: Arc<MemoryStore>,
}

struct Unlimited;

impl Watchdog for Unlimited {
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

impl TestFiles {
    /// Takes the sources by name.
    pub fn new<'s>(
        sources: impl Iterator<Item = (&'s str, &'s str)>,
        tests: Rc<dyn TestHost>,
    ) -> Result<Self> {
        let mut files = MemoryStore::default();
        for (name, source) in sources {
            let row = Row::script(&ScriptName::parse(name)?).encode(FILES);
            files.put(row, encoding::encode(&script(source.to_owned()))?.into());
        }
        let extension = Box::new(move |lua: &Lua, host: &Rc<Host>, globals: &Globals| {
            install(lua, host, globals, &tests)
        });
        Ok(TestFiles { vm: Vm::extended(Limits::TOOLS, Some(extension))?, files: Arc::new(files) })
    }

    /// Runs a file with new globals, and then the test that the host selects.
    pub fn run(&mut self, file: &ScriptName, seed: &[u8], now: u64) -> Result<TestRun> {
        let call =
            ScriptCall::new(ScriptName::parse(ENTRY)?, Default::default(), Default::default());
        let call = PreparedCall {
            call: ScriptCall {
                entropy: Entropy(Sha256::digest(seed).into()),
                kind: CallKind::TestFile,
                ..call
            },
            script: Arc::new(script(format!("_run_tests(function() require('{file}') end)"))),
            grant: Grant::owner(),
            seed: Sha256::digest(seed).iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)),
            is_private: false,
        };
        let txn = Transaction::new(self.files.clone(), FILES, Overlay::default(), now);
        let report = self.vm.run(&call, txn, Rc::new(Unlimited));
        Ok(TestRun { result: report.result.map(drop).map_err(without_entry), log: report.log })
    }
}

fn script(source: String) -> Script {
    Script {
        version: 0,
        sha256: Sha256::digest(&source).into(),
        source,
        mode: ScriptMode::default(),
    }
}

fn without_entry(error: Error) -> Error {
    let Error::Script { message, traceback } = error else { return error };
    let without_runner = |text: String| {
        text.lines().filter(|line| !line.starts_with(ENTRY)).collect::<Vec<_>>().join("\n")
    };
    let message = message.trim_start_matches(&format!("script `{ENTRY}` line 1: ")).to_owned();
    Error::Script { message, traceback: traceback.map(without_runner) }
}

/// Adds `test`, and takes from `kvdb` what would act on the wrong bucket.
fn install(
    lua: &Lua,
    host: &Rc<Host>,
    globals: &Globals,
    tests: &Rc<dyn TestHost>,
) -> mlua::Result<()> {
    let node = lua.create_table()?;
    let runner = Rc::clone(tests);
    node.raw_set(
        "select",
        function(lua, host, move |_, _, names| Ok(runner.select(names).map(|index| index + 1)))?,
    )?;
    let runner = Rc::clone(tests);
    node.raw_set(
        "send",
        function(lua, host, move |_, lua, (request, mock)| send(&*runner, lua, &request, &mock))?,
    )?;
    let runner = Rc::clone(tests);
    node.raw_set("now", function(lua, host, move |_, _, ()| Ok(runner.now()))?)?;
    let runner = Rc::clone(tests);
    let advance =
        move |_: &Host, lua: &Lua, by: String| runner.advance(&by).map_err(|why| raise(lua, &why));
    node.raw_set("advance", function(lua, host, advance)?)?;
    let runner = Rc::clone(tests);
    let mismatch = move |_: &Host, _: &Lua, (expected, actual): (LuaString, LuaString)| {
        runner.mismatch(expected.to_string_lossy(), actual.to_string_lossy());
        Ok(())
    };
    node.raw_set("mismatch", function(lua, host, mismatch)?)?;
    let runner = Rc::clone(tests);
    node.raw_set(
        "proceed",
        function(lua, host, move |host, lua, response| {
            let next = proceed(&*runner, lua, response);
            host.session()?.now = runner.now();
            next
        })?,
    )?;
    let harness =
        compile::load_bytecode(lua, LIBRARY, &compile::compile(include_str!("test_file.luau"))?)?;
    let (test, run, replaced): (Function, Function, Table) = harness.call(node)?;
    globals.kvdb.set_readonly(false);
    replaced.for_each(|name: String, value: mlua::Value| globals.kvdb.raw_set(name, value))?;
    globals.kvdb.set_readonly(true);
    globals.shared.raw_set("test", test)?;
    globals.shared.raw_set("_run_tests", run)
}

fn send(
    tests: &dyn TestHost,
    lua: &Lua,
    request: &Table,
    mock: &Function,
) -> mlua::Result<(u16, Table, LuaString)> {
    let request = TestRequest {
        caller: request.raw_get("caller")?,
        method: request.raw_get("method")?,
        path: request.raw_get("path")?,
        headers: request.raw_get::<Table>("headers")?.pairs().collect::<mlua::Result<_>>()?,
        body: value::bytes(&request.raw_get("body")?),
    };
    let mut failure = None;
    let response = tests.send(request, &mut |send| {
        let response = sent_table(lua, send).and_then(|sent| read_response(mock.call(sent)?));
        response.map_err(|error| failure = Some(error)).ok()
    });
    let response = response.map_err(|why| failure.unwrap_or_else(|| raise(lua, &why)))?;
    let headers =
        lua.create_sequence_from(response.headers.into_iter().map(|(name, value)| [name, value]))?;
    Ok((response.status, headers, lua.create_string(&response.body)?))
}

fn proceed(
    tests: &dyn TestHost,
    lua: &Lua,
    response: Option<Table>,
) -> mlua::Result<Option<Table>> {
    let response = response.map(read_response).transpose()?;
    tests
        .proceed(response)
        .map_err(|why| raise(lua, &why))?
        .map(|send| sent_table(lua, send))
        .transpose()
}

fn read_response(response: Table) -> mlua::Result<Response> {
    let headers = response.raw_get::<Table>("headers")?.pairs().collect::<mlua::Result<_>>()?;
    let mut body = value::bytes(&response.raw_get("body")?);
    let truncated = body.len() > JOB_PAYLOAD_BYTES_MAX;
    body.truncate(JOB_PAYLOAD_BYTES_MAX);
    Ok(Response {
        status: response.raw_get("status")?,
        headers,
        body,
        truncated,
        ..Response::default()
    })
}

fn sent_table(lua: &Lua, Send { endpoint, request, key, .. }: Send) -> mlua::Result<Table> {
    let sent = lua.create_table_from([
        ("endpoint", endpoint),
        ("method", request.method),
        ("path", request.path),
        ("idempotency_key", key),
    ])?;
    sent.raw_set("headers", request.headers)?;
    sent.raw_set("body", lua.create_string(&request.body)?)?;
    Ok(sent)
}
