//! Reads the resource usage and limits of this process from the operating system.

/// The memory usage of this process. A value is 0 if the operating system does not report it.
pub struct MemoryUsage {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
}

#[must_use]
pub fn memory() -> MemoryUsage {
    let status = read("/proc/self/status").unwrap_or_default();
    let bytes = |name| number_after(&status, name).map_or(0, |kib| (kib * 1024.0) as u64);
    MemoryUsage { resident_bytes: bytes("VmRSS:"), virtual_bytes: bytes("VmSize:") }
}

/// Returns the maximum number of open file descriptors, or 0 if the operating system does not report it.
#[must_use]
pub fn open_files_max() -> u64 {
    let limits = read("/proc/self/limits").unwrap_or_default();
    number_after(&limits, "Max open files").map_or(0, |max| max as u64)
}

/// Reads a file in `/proc`.
#[must_use]
pub fn read(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Returns the first number on the line that starts with `name`.
#[must_use]
pub fn number_after(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
