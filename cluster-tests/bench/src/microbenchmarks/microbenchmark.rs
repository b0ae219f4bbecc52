//! A microbenchmark, and the function that runs it to be measured.

use kvdb_rows::error::Result;

/// One microbenchmark.
pub struct Microbenchmark {
    pub name: &'static str,
    /// Its description.
    pub what: &'static str,
    /// Number of calls in one run.
    pub calls: u64,
    /// Other threads do a part of the work, and the microbenchmark waits for them.
    pub waits: bool,
    pub(super) start: fn() -> Result<Routine>,
}

/// A microbenchmark that is ready to run.
pub struct Routine {
    /// Work before each run that is not measured.
    pub prepare: Option<Box<dyn FnMut()>>,
    /// One run.
    pub run: Box<dyn FnMut()>,
}

impl Routine {
    pub(super) fn new(run: impl FnMut() + 'static) -> Self {
        Routine { prepare: None, run: Box::new(run) }
    }
}

impl Microbenchmark {
    /// Creates what the microbenchmark needs.
    pub fn start(&self) -> Result<Routine> {
        (self.start)()
    }
}

/// Runs a microbenchmark once. callgrind counts the instructions between the entry of this function and its return, so
/// it must not be inlined.
#[inline(never)]
pub fn measured(run: &mut dyn FnMut()) {
    run();
    // Without this, the call above could become a jump, and end outside of this function.
    std::hint::black_box(());
}
