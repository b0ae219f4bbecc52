//! Runs a compiled script: from the start of its transaction to the resulting writes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use kvdb_engine::eval::prepare;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::{HttpRequest, Limits, ScriptCall, Vm, Watchdog};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::transaction::overlay::Overlay;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{ScriptName, SharedView};

use super::fixture::{self, BUCKET, NOW};
use super::microbenchmark::Routine;

/// The defaults of a node.
const LIMITS: Limits = Limits {
    fuel: 100_000_000,
    time_ms: 1000,
    memory_bytes: 32 << 20,
    output_bytes: 8 << 20,
    value_bytes: 1 << 20,
};
const TRANSFER: &[(&str, &str)] = &[("from", "17"), ("to", "42"), ("amount", "5")];
const CART: &str = r#"{"user":"u17","items":[
{"sku":"A-100","count":2,"price":1999},{"sku":"B-200","count":1,"price":4950},
{"sku":"C-300","count":5,"price":250},{"sku":"D-400","count":1,"price":129900}],
"note":"leave it at the door","gift":false}"#;

/// A time limit that is never reached.
struct Endless;

impl Watchdog for Endless {
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

pub(super) fn counter() -> Result<Routine> {
    running("counter", &[("name", "hits")], "")
}

pub(super) fn transfer() -> Result<Routine> {
    running("transfer", TRANSFER, "")
}

pub(super) fn input() -> Result<Routine> {
    running("input", TRANSFER, "")
}

pub(super) fn by_hand() -> Result<Routine> {
    running("by-hand", TRANSFER, "")
}

pub(super) fn json() -> Result<Routine> {
    running("json", &[], CART)
}

fn running(name: &str, vars: &[(&str, &str)], body: &'static str) -> Result<Routine> {
    let vars = vars.iter().chain(&[("remote_addr", "192.0.2.7")]);
    let vars: BTreeMap<_, _> =
        vars.map(|(name, value)| ((*name).into(), value.to_string().into())).collect();
    let header = |name: &str, value: &str| (name.into(), value.into());
    let request = HttpRequest {
        method: "POST".into(),
        path: format!("/{}/scripts/{name}", fixture::NAME),
        headers: [header("host", "localhost:7400"), header("accept", "*/*")].into(),
        body: body.into(),
        ..HttpRequest::default()
    };
    let call = ScriptCall::new(ScriptName::parse(name)?, vars, request);
    let memory = fixture::memory()?;
    let mut overlay = Overlay::default();
    overlay.trim(&fixture::meta(&memory)?);
    let (view, mut vm): (SharedView, _) = (Arc::new(memory), Vm::new(LIMITS)?);
    let watchdog: Rc<dyn Watchdog> = Rc::new(Endless);
    Ok(Routine::new(move || {
        let ahead = std::mem::take(&mut overlay);
        let mut txn = Transaction::new(Arc::clone(&view), BUCKET, ahead, NOW);
        let (prepared, _) =
            prepare(&call, &Credential::NONE, 42, &mut txn).expect("the script is there");
        let report = vm.run(&prepared, txn, Rc::clone(&watchdog));
        let answer = report.result.expect("the script ends well");
        let ended = report.txn.finish();
        assert!(answer.status == 200 && !ended.writes.is_empty(), "it did what it is for");
        overlay = ended.overlay;
    }))
}
