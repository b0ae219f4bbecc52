//! Seeds all randomness of one thread: hash maps, tokio's `select!` and openraft's timeouts.
//!
//! They all begin with the C library's `getrandom`, which this test program replaces. tokio's own seed needs an unstable flag, with
//! which every dependency would compile twice.

use std::cell::Cell;

thread_local!(static STATE: Cell<Option<u64>> = const { Cell::new(None) });

pub(super) fn fix(seed: u64) {
    STATE.set(Some(seed));
}

#[expect(unsafe_code, reason = "the libraries find the function by this name")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    // SAFETY: the caller passes a buffer of that length, as it would to the C library.
    unsafe {
        let Some(mut random) = STATE.get().map(fastrand::Rng::with_seed) else {
            return libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize;
        };
        (0..length).for_each(|at| buffer.add(at).write(random.u8(..)));
        STATE.set(Some(random.get_seed()));
    }
    length.cast_signed()
}
