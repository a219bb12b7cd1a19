//! What the operating system says about this process.

/// What this process has in memory; 0 where the system does not say.
pub struct Memory {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
}

#[must_use]
pub fn memory() -> Memory {
    let status = read("/proc/self/status").unwrap_or_default();
    let bytes = |name| number_after(&status, name).map_or(0, |kib| (kib * 1024.0) as u64);
    Memory { resident_bytes: bytes("VmRSS:"), virtual_bytes: bytes("VmSize:") }
}

/// File descriptors that this process may have open; 0 where the system does not say.
#[must_use]
pub fn open_files_max() -> u64 {
    let limits = read("/proc/self/limits").unwrap_or_default();
    number_after(&limits, "Max open files").map_or(0, |max| max as u64)
}

/// A file of `/proc`.
#[must_use]
pub fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// The first number of the line that begins with `name`.
#[must_use]
pub fn number_after(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
