//! Keeps the message of each thread's last error.
//!
//! A `thread_local!` would be destroyed before the program's exit handlers and destructors run. The value of a pthread
//! key can be set at any time.

use std::ffi::{CStr, c_char};
use std::sync::LazyLock;

/// `None` if the process has run out of keys.
static KEY: LazyLock<Option<libc::pthread_key_t>> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: `key` is writable, and `set` stores only values that come from `strdup`.
    let code = unsafe { libc::pthread_key_create(&raw mut key, Some(libc::free)) };
    (code == 0).then_some(key)
});

pub(crate) fn get() -> *const c_char {
    // SAFETY: the key is never deleted.
    let message = KEY.map(|key| unsafe { libc::pthread_getspecific(key) });
    message.filter(|message| !message.is_null()).map_or(c"".as_ptr(), |message| message.cast_const().cast())
}

pub(crate) fn set(message: &CStr) {
    let Some(key) = *KEY else { return };

    // SAFETY: the key is never deleted. Both values are null or come from `strdup`, and the stored value is not freed.
    unsafe {
        let old = libc::pthread_getspecific(key);
        let new = libc::strdup(message.as_ptr()).cast::<libc::c_void>();
        let is_stored = libc::pthread_setspecific(key, new) == 0;
        libc::free(if is_stored { old } else { new });
    }
}
