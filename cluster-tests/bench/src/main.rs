//! `bench`: measures KVdb beside other databases.

use std::process::ExitCode;

fn main() -> ExitCode {
    match bench::cli::main() {
        Ok(code) => code,
        Err(reason) => {
            eprintln!("bench: {reason}");
            ExitCode::from(2)
        }
    }
}
