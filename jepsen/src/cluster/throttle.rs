//! Simulates a slow disk by limiting a node's writes per second with the cgroup v1 `blkio`
//! controller.
//!
//! The limit applies only to I/O that the process submits itself, which means the I/O caused by its
//! syncs.

use std::path::PathBuf;

use anyhow::Context as _;

use super::Node;

const CONTROLLER: &str = "/sys/fs/cgroup/blkio";

/// An active write limit. Dropping it removes the limit.
#[derive(Debug)]
pub(crate) struct Throttle {
    group: PathBuf,
    device: String,
}

impl Throttle {
    /// Returns the reason why this machine cannot throttle disks, if any.
    pub(crate) fn refusal() -> Option<String> {
        let file = format!("{CONTROLLER}/blkio.throttle.write_iops_device");
        (!std::path::Path::new(&file).exists()).then(|| format!("{file} does not exist"))
    }

    /// Limits the writes of a node's process.
    pub(crate) async fn limit(node: &Node, writes_per_second: u32) -> anyhow::Result<Throttle> {
        let pid = node.pid().await.context("the node is not running")?;
        let device = node.disk.device().await?;
        let group = PathBuf::from(CONTROLLER).join(format!("raftgate-jepsen-{pid}-{}", node.id));
        std::fs::create_dir_all(&group).with_context(|| format!("create {}", group.display()))?;
        let throttle = Throttle { group, device };
        throttle.write(
            "blkio.throttle.write_iops_device",
            &format!("{} {writes_per_second}", throttle.device),
        )?;
        throttle.write("cgroup.procs", &pid.to_string())?;
        Ok(throttle)
    }

    /// Returns the number of writes that completed while the limit was in effect.
    pub(crate) fn served(&self) -> u64 {
        let text = std::fs::read_to_string(self.group.join("blkio.throttle.io_serviced"))
            .unwrap_or_default();
        let line = |line: &str| {
            line.strip_prefix(&format!("{} Write ", self.device))?
                .trim()
                .parse::<u64>()
                .ok()
        };
        text.lines().find_map(line).unwrap_or(0)
    }

    fn write(&self, file: &str, text: &str) -> anyhow::Result<()> {
        let path = self.group.join(file);
        std::fs::write(&path, text).with_context(|| format!("write {text:?} to {}", path.display()))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // Move any live process back to the root group, because only an empty group can be removed.
        let processes =
            std::fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
        for pid in processes.lines() {
            let _ = std::fs::write(format!("{CONTROLLER}/cgroup.procs"), pid);
        }
        let _ = std::fs::remove_dir(&self.group);
    }
}
