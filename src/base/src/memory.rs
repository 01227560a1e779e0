//! Fits the default sizes of caches and buffers to the memory limit of the process's cgroup.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size of a cache or buffer if there is enough memory.
const BYTES_MAX: u64 = 128 * 1024 * 1024;
const BYTES_MIN: u64 = 1024 * 1024;

static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    limit(Path::new("/sys/fs/cgroup"), &groups)
});

/// The bodies that scripts read.
pub static SCRIPT_BODIES: LazyLock<Budget> = LazyLock::new(|| Budget::of(*LIMIT, 8));
/// The Lua states.
pub static SCRIPT_STATES: LazyLock<Budget> = LazyLock::new(|| Budget::of(*LIMIT, 8));

/// A part of the memory limit that all threads share.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    used: AtomicUsize,
}

impl Budget {
    fn of(limit: Option<u64>, divisor: u64) -> Budget {
        Budget {
            bytes_max: limit.map_or(usize::MAX, |limit| (limit / divisor) as usize),
            used: AtomicUsize::new(0),
        }
    }

    /// Records that one user's bytes have changed from `old` to `new`.
    pub fn count(&self, old: usize, new: usize) {
        if old != new && self.bytes_max != usize::MAX {
            self.used
                .fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
        }
    }

    /// Returns true if a user with `own` bytes must give up. The last quarter is reserved for small users.
    pub fn is_exceeded(&self, own: usize) -> bool {
        let reserved = if own > self.bytes_max / 64 {
            self.bytes_max / 4
        } else {
            0
        };
        self.used.load(Ordering::Relaxed) > self.bytes_max - reserved
    }
}

/// Returns `bytes`, or the limit divided by `divisor` if that is less.
pub fn at_most(bytes: u64, divisor: u64) -> u64 {
    LIMIT.map_or(bytes, |limit| bytes.min(limit / divisor))
}

/// Returns 128 MiB, or the limit divided by `divisor` if that is less.
pub fn share(divisor: u64) -> usize {
    share_of(*LIMIT, divisor)
}

fn share_of(limit: Option<u64>, divisor: u64) -> usize {
    let bytes = limit.map_or(BYTES_MAX, |limit| limit / divisor);
    bytes.clamp(BYTES_MIN, BYTES_MAX) as usize
}

/// Returns the lowest limit of the `groups` and their ancestors. A container may see its own group
/// as `root`, although `groups` has the host's path.
fn limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, names) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        let read = |group: &Path| {
            let texts = names
                .iter()
                .flat_map(|name| fs::read_to_string(root.join(group).join(name)));
            texts.flat_map(|text| text.trim().parse::<u64>()).min()
        };
        Path::new(path.trim_start_matches('/'))
            .ancestors()
            .filter_map(read)
            .min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_workers_share_one_budget_and_leave_room_for_small_users() {
        let budget = Budget::of(Some(256 << 20), 8);
        let fitting = (0..8).take_while(|_| {
            budget.count(0, 5 << 20);
            !budget.is_exceeded(5 << 20)
        });
        assert_eq!(fitting.count(), 4);
        assert!(!budget.is_exceeded(1024));
        budget.count(5 << 20, 0);
        assert!(!budget.is_exceeded(5 << 20));
    }

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.max", "268435456\n"),
            ("pod/node/memory.max", "max\n"),
            ("free/memory.max", "max\n"),
            ("unit/memory.max", "268435456\n"),
            ("unit/memory.high", "134217728\n"),
            ("memory/memory.limit_in_bytes", "67108864\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        for (groups, mebibytes) in [
            ("0::/pod/node\n", 64),
            ("0::/free\n", 128),
            ("0::/unit\n", 32),
            ("5:cpu:/pod\n4:memory:/only/on/the/host\n0::/\n", 16),
            ("", 128),
        ] {
            assert_eq!(
                share_of(limit(root.path(), groups), 4),
                mebibytes << 20,
                "{groups}"
            );
        }
        assert_eq!(share_of(Some(u64::MAX), 4), 128 << 20);
        assert_eq!(share_of(Some(0), 4), 1 << 20);
    }
}
