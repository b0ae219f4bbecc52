//! The calls of `kvdb lock` that need Linux. Elsewhere the command refuses to run, so the substitutes only have to compile.

use std::io;

use rustix::time::ClockId;

pub(super) const IS_SUPPORTED: bool = cfg!(target_os = "linux");

/// The clock that counts suspensions.
#[cfg(target_os = "linux")]
pub(super) const BOOT_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
pub(super) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// The code of a signal that the kernel has sent.
#[cfg(target_os = "linux")]
pub(super) const SI_KERNEL: i32 = libc::SI_KERNEL;
#[cfg(not(target_os = "linux"))]
pub(super) const SI_KERNEL: i32 = 0;

/// Keeps a process whose parent exits among the descendants.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Makes the kernel kill this process when its parent exits.
pub(super) fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    Ok(())
}
