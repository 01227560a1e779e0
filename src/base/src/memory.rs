//! Fits the default sizes of caches and buffers to the memory limit of the process's cgroup.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// The size of a cache or buffer if there is enough memory.
const BYTES_MAX: u64 = 128 * 1024 * 1024;
const BYTES_MIN: u64 = 1024 * 1024;

static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    limit(Path::new("/sys/fs/cgroup"), &groups)
});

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
        let (root, name) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let read = |group: &Path| {
            let text = fs::read_to_string(root.join(group).join(name)).ok()?;
            text.trim().parse().ok()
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
    fn the_lowest_limit_of_either_cgroup_version_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.max", "268435456\n"),
            ("pod/node/memory.max", "max\n"),
            ("free/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "67108864\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        for (groups, mebibytes) in [
            ("0::/pod/node\n", 64),
            ("0::/free\n", 128),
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
