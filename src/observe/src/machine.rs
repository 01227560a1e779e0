//! The CPU time, memory and disk that this process uses.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// The shortest time over which the use of the CPU is averaged.
const CPU_PERIOD: Duration = Duration::from_secs(10);

/// Reads the figures on demand.
#[derive(Debug)]
pub struct Machine {
    started: Instant,
    data_dir: Option<PathBuf>,
    /// Two earlier readings of the CPU clock, the older one first.
    readings: Mutex<[(Instant, Duration); 2]>,
}

fn cpu_reading() -> (Instant, Duration) {
    (
        Instant::now(),
        clock_gettime(ClockId::ProcessCPUTime)
            .try_into()
            .unwrap_or_default(),
    )
}

impl Machine {
    /// Starts the clocks.
    pub fn new(data_dir: Option<PathBuf>) -> Machine {
        Machine {
            started: Instant::now(),
            data_dir,
            readings: Mutex::new([cpu_reading(); 2]),
        }
    }

    /// Returns the time since the start.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the average number of busy cores since an earlier call.
    pub fn cores(&self) -> f64 {
        let mut readings = self.readings.lock();
        let (now, used) = cpu_reading();
        if now - readings[1].0 >= CPU_PERIOD {
            *readings = [readings[1], (now, used)];
        }
        let (then, before) = readings[0];
        used.saturating_sub(before)
            .div_duration_f64((now - then).max(Duration::from_millis(1)))
    }

    /// Returns the resident memory.
    pub fn memory_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let line = status.lines().find_map(|it| it.strip_prefix("VmRSS:"))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
    }

    /// Returns the free and the total bytes of the data directory's file system.
    pub fn disk_bytes(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(self.data_dir.as_ref()?).ok()?;
        Some((
            disk.f_bavail.saturating_mul(disk.f_frsize),
            disk.f_blocks.saturating_mul(disk.f_frsize),
        ))
    }
}
