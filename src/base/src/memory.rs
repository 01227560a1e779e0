//! Fits the default sizes of caches and buffers to the memory limit of the process's cgroup, and measures its use.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size of a cache or buffer if there is enough memory.
const BYTES_MAX: u64 = 128 * 1024 * 1024;
const BYTES_MIN: u64 = 1024 * 1024;

static GROUP: LazyLock<Option<Memory>> = LazyLock::new(|| {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    limiting_group(Path::new("/sys/fs/cgroup"), &groups)
});
static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| GROUP.as_ref().map(Memory::total));

/// The entries of `memory.stat` that the kernel cannot reclaim. The last one is that of cgroup version 1.
const UNRECLAIMABLE: [&str; 5] = ["anon", "sock", "shmem", "slab_unreclaimable", "total_rss"];
/// The memory that is assumed if the machine does not state its own.
const ASSUMED_BYTES: u64 = 16 << 30;

/// The bodies that scripts read.
pub static SCRIPT_BODIES: LazyLock<Budget> = LazyLock::new(|| Budget::of(*LIMIT, 8));
/// The Lua states.
pub static SCRIPT_STATES: LazyLock<Budget> = LazyLock::new(|| Budget::of(*LIMIT, 16));

/// The memory that the process may use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Memory {
    total: u64,
    /// The `memory.stat` of the limiting cgroup, or `None` if the machine is the limit.
    statistics: Option<PathBuf>,
}

impl Memory {
    /// Returns the memory of the process's cgroup, or that of the machine if that is less.
    pub fn of_process() -> Memory {
        let machine = Memory {
            total: of_machine("MemTotal:").unwrap_or(ASSUMED_BYTES),
            statistics: None,
        };
        GROUP.iter().cloned().fold(machine, Ord::min)
    }

    /// Returns the memory of the cgroup in `dir`, which is limited to `total` bytes.
    pub fn of_group(dir: &Path, total: u64) -> Memory {
        Memory {
            total,
            statistics: Some(dir.join("memory.stat")),
        }
    }

    /// Returns the limit in bytes.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the bytes in use that the kernel cannot reclaim, including those of sockets and other processes.
    pub fn used(&self) -> u64 {
        match &self.statistics {
            Some(path) => sum_of(path, &UNRECLAIMABLE).unwrap_or(0),
            None => of_machine("MemAvailable:").map_or(0, |free| self.total.saturating_sub(free)),
        }
    }
}

fn of_machine(name: &str) -> Option<u64> {
    sum_of(Path::new("/proc/meminfo"), &[name]).map(|kibibytes| kibibytes * 1024)
}

/// Returns the sum of some entries in a file of the kernel, in which each line has a name and a number.
fn sum_of(path: &Path, names: &[&str]) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let numbers = text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().filter(|name| names.contains(name))?;
        words.next()?.parse::<u64>().ok()
    });
    numbers.reduce(u64::saturating_add)
}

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

/// Returns the one of the `groups` and their ancestors with the lowest limit. A container may see its own group
/// as `root`, although `groups` has the host's path.
fn limiting_group(root: &Path, groups: &str) -> Option<Memory> {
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
            let limit = texts.flat_map(|text| text.trim().parse::<u64>()).min()?;
            Some(Memory::of_group(&root.join(group), limit))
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
    fn the_used_memory_includes_sockets_but_not_the_page_cache() {
        let dir = tempfile::tempdir().unwrap();
        for text in [
            "anon 100\nfile 7000\nsock 20\nanon_thp 50\nslab_unreclaimable 3\n",
            "cache 7000\nrss 90\nshmem 0\ntotal_cache 7000\ntotal_rss 123\n",
        ] {
            fs::write(dir.path().join("memory.stat"), text).unwrap();
            assert_eq!(Memory::of_group(dir.path(), 9999).used(), 123);
        }
        let own = Memory::of_process();
        assert!((1..own.total()).contains(&own.used()), "{own:?}");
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
                share_of(limiting_group(root.path(), groups).map(|it| it.total), 4),
                mebibytes << 20,
                "{groups}"
            );
        }
        assert_eq!(share_of(Some(u64::MAX), 4), 128 << 20);
        assert_eq!(share_of(Some(0), 4), 1 << 20);
    }
}
