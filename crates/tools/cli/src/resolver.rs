//! How a static binary looks up host names.
//!
//! glibc loads the modules that `/etc/nsswitch.conf` names (`myhostname`, `resolve`, `mdns4`) from the machine, also into a static
//! program, which they were not built for and may crash. `files` and `dns` are within glibc itself since 2.34.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    /// Of `<nss.h>`.
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// From now on names come from `/etc/hosts` and DNS alone. To be called before there are threads.
pub fn load_no_modules() {
    // SAFETY: both strings end with a zero and live for ever; no other thread looks up a name yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
