//! Catches the panics of a schedule, and distinguishes injected panics from real ones.

use crate::machine::INJECTED_PANIC;

/// Runs a schedule without printing its panics. Injected panics are ignored, and the message and location of any other panic are
/// saved.
pub(crate) fn catch_panics<T>(seed: u64, schedule: impl FnOnce() -> T) -> std::thread::Result<T> {
    use std::sync::Once;
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IN_SCHEDULE.get() {
                return print(info);
            }
            let text = info.payload_as_str().unwrap_or("a panic without a message");
            if !text.contains(INJECTED_PANIC) {
                let location = info.location().map(ToString::to_string).unwrap_or_default();
                LAST_PANIC.with(|last| *last.borrow_mut() = Some(format!("{text} ({location})")));
            }
        }));
    });
    SEED.set(seed);
    LAST_PANIC.set(None);
    IN_SCHEDULE.set(true);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(schedule));
    IN_SCHEDULE.set(false);
    ended
}

thread_local! {
    static IN_SCHEDULE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    static SEED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    static LAST_PANIC: std::cell::RefCell<Option<String>> = const { std::cell::RefCell::new(None) };
}

/// The seed of the schedule that this thread runs.
pub(crate) fn current_seed() -> u64 {
    SEED.get()
}

/// Takes the message and location of this thread's last unexpected panic.
pub(crate) fn last_panic() -> Option<String> {
    LAST_PANIC.with(|last| last.borrow_mut().take())
}
