//! Measures this process's memory usage.

/// The resident set size of this process in bytes, or 0 if /proc does not report it.
pub fn resident_bytes() -> u64 {
    std::fs::read_to_string("/proc/self/status").ok().as_deref().and_then(resident_in).unwrap_or(0)
}

/// The line is `VmRSS:     12345 kB`.
fn resident_in(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib = line.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_memory() {
        assert!(resident_bytes() > 100_000);
    }

    #[test]
    fn a_missing_or_malformed_vmrss_line_yields_none() {
        assert_eq!(resident_in("Name: x\nVmRSS:\t   2048 kB\nThreads: 1"), Some(2048 * 1024));
        assert_eq!(resident_in("Name: x"), None);
        assert_eq!(resident_in("VmRSS: many kB"), None);
    }
}
