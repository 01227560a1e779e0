//! Turns a node's open amounts into reports.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use raftgate_model::usage::{ENTRY_ACCOUNTS_MAX, Report, ReportId, Totals};
use raftgate_model::{Status, Stored as _};

use super::{Meters, Part, SharedAccount, lock};

/// Returns the open amounts in reports that follow `last`. With `closes`, they are no longer open.
fn reports_of(mut accounts: Vec<SharedAccount>, mut last: ReportId, closes: bool) -> Vec<Report> {
    // Sorted names compress better.
    accounts.sort_by_cached_key(|account| Arc::clone(&lock(account).id));
    let reports = accounts.chunks(ENTRY_ACCOUNTS_MAX).map(|accounts| {
        last.sequence += 1;
        let mut amounts = Vec::new();
        for account in accounts {
            let account = &mut *lock(account);
            account.is_urgent &= !closes;
            for part in account
                .unlogged
                .iter_mut()
                .filter(|part| part.report.is_none())
            {
                part.report = closes.then_some(last);
                amounts.push((account.id.to_string(), part.period.to_string(), part.amount));
            }
        }
        Report { id: last, amounts }
    });
    reports
        .filter(|report| !report.amounts.is_empty())
        .collect()
}

impl Meters {
    /// Waits until an account is opened, or becomes urgent.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Returns the number of accounts in memory.
    pub fn account_count(&self) -> usize {
        self.len()
    }

    /// Sets the number of nodes that share each quota, and whether this one cannot report.
    pub fn set_cluster(&self, node_count: usize, is_isolated: bool) {
        self.node_count.store(node_count as u64, Relaxed);
        self.is_isolated.store(is_isolated, Relaxed);
    }

    fn all(&self) -> Vec<SharedAccount> {
        self.accounts.read().values().cloned().collect()
    }

    /// Moves the urgent amounts, or all, into the reports that follow `last`.
    pub fn take_reports(&self, last: ReportId, takes_all: bool) -> Vec<Report> {
        let urgent = std::mem::take(&mut *lock(&self.urgent));
        reports_of(if takes_all { self.all() } else { urgent }, last, true)
    }

    /// Returns the reports that would follow `last`, and leaves their amounts open.
    pub fn draft_reports(&self, last: ReportId) -> Vec<Report> {
        reports_of(self.all(), last, false)
    }

    /// Counts a report that an earlier process has saved, until it is logged.
    pub fn restore(&self, report: &Report) {
        for (id, period, amount) in &report.amounts {
            lock(&self.open(id)).unlogged.push(Part {
                period: period.as_str().into(),
                amount: *amount,
                report: Some(report.id),
            });
        }
    }

    /// Follows the reports of all nodes, which can make an idle account urgent.
    pub fn follow(&self, old: &Status, new: &Status) {
        for shared in new
            .changes_since(old)
            .filter_map(|key| self.find(key.strip_prefix(Totals::PREFIX)?))
        {
            let mut account = lock(&shared);
            account.follow(new);
            self.check_urgency(&shared, &mut account);
        }
    }

    /// Forgets the accounts that were not used since the last call.
    pub fn sweep(&self, status: &Status) {
        let is_unused = |shared: &SharedAccount| {
            let mut account = lock(shared);
            let was_idle = std::mem::replace(&mut account.is_idle, true);
            if was_idle {
                account.follow(status);
            }
            was_idle.then(|| Arc::clone(&account.id))
        };
        let unused = Vec::from_iter(self.all().iter().filter_map(is_unused));
        // Requests must not wait for the whole sweep.
        for id in unused {
            let mut all = self.accounts.write();
            if all.get(&id).is_some_and(|shared| {
                Arc::strong_count(shared) == 1 && lock(shared).unlogged.is_empty()
            }) {
                all.remove(&id);
            }
        }
    }
}
