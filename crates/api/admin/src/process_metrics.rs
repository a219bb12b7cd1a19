//! Operating system metrics of this process, under the standard names of the Prometheus client libraries.
//!
//! On a system without `/proc`, these metrics are not available, which is not an error.

use prometheus::{Counter, Gauge, Registry};
use quorate_member::process::{number_after, read};

use crate::metrics::add;

/// Linux reports process times in this unit on all architectures.
const TICKS_PER_SECOND: f64 = 100.0;

pub struct ProcessMetrics {
    cpu_seconds: Counter,
    open_fds: Gauge,
    max_fds: Gauge,
    resident_bytes: Gauge,
    virtual_bytes: Gauge,
    start_seconds: Gauge,
    virtual_bytes_max: Gauge,
    received_bytes: Counter,
    sent_bytes: Counter,
    fds_used: Gauge,
    fds_limit: Gauge,
}

impl ProcessMetrics {
    pub fn new(registry: &Registry) -> Self {
        let gauge = |name: &str, help: &str| add(registry, Gauge::new(name, help));
        let counter = |name: &str, help: &str| add(registry, Counter::new(name, help));
        Self {
            cpu_seconds: counter("process_cpu_seconds_total", "Total user and system CPU time in seconds."),
            virtual_bytes_max: gauge(
                "process_virtual_memory_max_bytes",
                "Maximum virtual memory size in bytes.",
            ),
            received_bytes: counter(
                "process_network_receive_bytes_total",
                "Bytes received in the process's network namespace.",
            ),
            sent_bytes: counter(
                "process_network_transmit_bytes_total",
                "Bytes sent in the process's network namespace.",
            ),
            open_fds: gauge("process_open_fds", "Number of open file descriptors."),
            max_fds: gauge("process_max_fds", "Maximum number of open file descriptors."),
            resident_bytes: gauge("process_resident_memory_bytes", "Resident memory size in bytes."),
            virtual_bytes: gauge("process_virtual_memory_bytes", "Virtual memory size in bytes."),
            start_seconds: gauge(
                "process_start_time_seconds",
                "Start time of the process in seconds since the Unix epoch.",
            ),
            fds_used: gauge("os_fd_used", "Number of open file descriptors."),
            fds_limit: gauge("os_fd_limit", "Maximum number of open file descriptors."),
        }
    }

    /// Refreshes the metrics. A value that cannot be read is left unchanged.
    pub fn refresh(&self) {
        if let Some(stat) = read("/proc/self/stat").as_deref().and_then(ProcStat::parse) {
            let delta = stat.cpu_ticks / TICKS_PER_SECOND - self.cpu_seconds.get();
            self.cpu_seconds.inc_by(delta.max(0.0));
            if let Some(boot) = read("/proc/stat").as_deref().and_then(boot_seconds) {
                self.start_seconds.set(boot + stat.start_ticks / TICKS_PER_SECOND);
            }
        }
        if let Some(status) = read("/proc/self/status") {
            for (gauge, name) in [(&self.resident_bytes, "VmRSS:"), (&self.virtual_bytes, "VmSize:")] {
                if let Some(kib) = number_after(&status, name) {
                    gauge.set(kib * 1024.0);
                }
            }
        }
        if let Ok(fds) = std::fs::read_dir("/proc/self/fd") {
            // One descriptor belongs to this directory listing.
            let open = fds.count().saturating_sub(1) as f64;
            self.open_fds.set(open);
            self.fds_used.set(open);
        }
        if let Some(limits) = read("/proc/self/limits") {
            if let Some(max) = number_after(&limits, "Max open files") {
                self.max_fds.set(max);
                self.fds_limit.set(max);
            }
            // A limit that is not a number means unlimited.
            self.virtual_bytes_max.set(number_after(&limits, "Max address space").unwrap_or(u64::MAX as f64));
        }
        if let Some((received, sent)) =
            read("/proc/self/net/netstat").as_deref().and_then(parse_network_bytes)
        {
            self.received_bytes.inc_by((received - self.received_bytes.get()).max(0.0));
            self.sent_bytes.inc_by((sent - self.sent_bytes.get()).max(0.0));
        }
    }
}

/// The fields of `/proc/self/stat` that the metrics use, in clock ticks.
struct ProcStat {
    cpu_ticks: f64,
    start_ticks: f64,
}

impl ProcStat {
    /// Parses `/proc/self/stat`. The program name in parentheses may contain any character, so the fields are
    /// counted from the last closing parenthesis.
    fn parse(text: &str) -> Option<Self> {
        const USER: usize = 11;
        const SYSTEM: usize = 12;
        const START: usize = 19;
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let number = |index: usize| fields.get(index)?.parse::<f64>().ok();
        Some(Self { cpu_ticks: number(USER)? + number(SYSTEM)?, start_ticks: number(START)? })
    }
}

/// Returns the bytes received and sent. The file has a line of names followed by a line of values.
fn parse_network_bytes(netstat: &str) -> Option<(f64, f64)> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let find = |field: &str| {
        let index = names.split(' ').position(|name| name == field)?;
        numbers.split(' ').nth(index)?.parse().ok()
    };
    Some((find("InOctets")?, find("OutOctets")?))
}

fn boot_seconds(text: &str) -> Option<f64> {
    number_after(text, "btime")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_parse_with_parentheses_and_spaces_in_the_program_name() {
        let text = "12 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 4 0 7000 1 2";
        let stat = ProcStat::parse(text).expect("the line is valid");
        assert_eq!((stat.cpu_ticks, stat.start_ticks), (200.0, 7000.0));
        assert!(ProcStat::parse("12 (cut) S 1").is_none());
        let netstat = "TcpExt: A\nTcpExt: 1\nIpExt: X InOctets OutOctets\nIpExt: 1 22 33\n";
        assert_eq!(parse_network_bytes(netstat), Some((22.0, 33.0)));
        assert_eq!(number_after("VmSize:\t  12 kB\nVmRSS:\t 34 kB\n", "VmRSS:"), Some(34.0));
        assert_eq!(
            number_after("Max open files            1024                 4096   files", "Max open files"),
            Some(1024.0)
        );
    }
}
