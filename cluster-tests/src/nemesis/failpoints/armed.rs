//! The failpoints that one fault has armed.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::nemesis::Testbed;
use crate::wait::{holds, poll};

/// Maximum time until a node reaches a point.
const REACHED: Duration = Duration::from_secs(10);

/// The file of each armed point, by node and name.
#[derive(Default)]
pub(super) struct Armed(BTreeMap<(u64, &'static str), PathBuf>);

impl Armed {
    pub(super) fn arm(
        &mut self,
        testbed: &Testbed,
        id: u64,
        point: &'static str,
        action: &str,
    ) -> Result<(), String> {
        let file = testbed.lab.failpoints(id).join(point);
        // An earlier fault may have left it.
        let _ = fs::remove_file(file.with_extension("reached"));
        // Renamed, so that the node never reads half an action.
        let draft = file.with_extension("draft");
        let written = fs::write(&draft, action).and_then(|()| fs::rename(&draft, &file));
        self.0.insert((id, point), file);
        written.map_err(|error| format!("{point} was not armed: {error}"))
    }

    /// Waits until the node has reached an armed point.
    pub(super) async fn reached(&self, id: u64, point: &'static str) -> Result<(), String> {
        let file = self.0.get(&(id, point)).ok_or("it is not armed")?.with_extension("reached");
        poll!(REACHED, holds(file.exists(), || format!("node {id} did not reach {point}")))
    }

    /// Returns true if the point was reached.
    pub(super) fn disarm(&mut self, id: u64, point: &'static str) -> bool {
        self.0.remove(&(id, point)).is_some_and(|file| {
            // Arming it may have failed.
            let _ = fs::remove_file(&file);
            file.with_extension("reached").exists()
        })
    }

    /// Returns true if any point was reached.
    pub(super) fn disarm_all(&mut self) -> bool {
        let armed: Vec<_> = self.0.keys().copied().collect();
        armed.into_iter().filter(|(id, point)| self.disarm(*id, point)).count() > 0
    }
}
