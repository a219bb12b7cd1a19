//! Host name resolution for statically linked builds.
//!
//! glibc loads the modules listed in `/etc/nsswitch.conf` (`myhostname`, `resolve`, `mdns4`) from the host
//! even into a static binary. They were not built for that and may crash it. `files` and `dns` have been
//! built into glibc since 2.34.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    /// Declared in `<nss.h>`.
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Restricts name resolution to `/etc/hosts` and DNS. Must be called before any thread is spawned.
pub fn disable_nss_modules() {
    // SAFETY: both strings are NUL-terminated and static, and no other thread is resolving names yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
