//! Runs a pass whenever something may be due, and starts its jobs.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raftgate_identity::secrets::rotation::update_copies;
use raftgate_model::Stored;
use raftgate_model::acme::{AcmeAccount, Issued, Order, SealedCopies};
use raftgate_model::{Published, Revision, Status};
use raftgate_raft::controller::WriteError;
use raftgate_table::acme::secret_location;
use tokio::task::{Id, JoinSet};

use super::job::Job;
use super::plan::{Arrivals, Pass};
use super::work::{Changes, Work};
use super::{Context, Node, lost, now};
use crate::reseal::common_key;

/// The longest sleep, which bounds the effect of a jump of the wall clock.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The length of the pause after a pass, as a multiple of the time that the pass has computed.
const PAUSE_FACTOR: u32 = 4;
/// The maximum number of documents in one command.
const BATCH_MAX: usize = 100;

pub(super) struct Planner {
    node: Node,
    context: Rc<Context>,
    jobs: JoinSet<()>,
    running: BTreeMap<Id, Work>,
    arrivals: Arrivals,
    /// The state's revision when earlier leaders lost the ability to write.
    fenced_at: Option<Revision>,
    /// The sealing key's ID, the number of keys, and the key of all members when the secrets were last resealed.
    sealed_with: (Option<String>, usize, Option<String>),
}

impl Planner {
    pub(super) fn new(context: Rc<Context>, node: Node) -> Planner {
        Planner {
            node,
            context,
            jobs: JoinSet::new(),
            running: BTreeMap::new(),
            arrivals: Arrivals::default(),
            fenced_at: None,
            sealed_with: (None, 0, None),
        }
    }

    pub(super) async fn run(mut self) {
        let mut published = self.context.live.published();
        let mut keys_added = self.context.live.keyring().added();
        let versions = |it: &Published| (it.revision, it.status_version);
        loop {
            let seen = versions(&published.borrow_and_update());
            let sleep = self.pass().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot write the status of certificates");
                RETRY_DELAY
            });
            tokio::select! {
                Some(ended) = self.jobs.join_next_with_id() => {
                    let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                    self.running.remove(&id);
                }
                Ok(_) = published.wait_for(|it| versions(it) != seen) => {}
                Ok(()) = keys_added.changed() => {}
                () = tokio::time::sleep(sleep) => {}
            }
            while let Some(ended) = self.jobs.try_join_next_with_id() {
                self.running
                    .remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
            }
        }
    }

    /// Does what is due, and returns the time until something else is.
    async fn pass(&mut self) -> Result<Duration, WriteError> {
        let table = self.context.live.load();
        if !table.uses_acme() {
            self.reseal().await?;
            // This pause keeps a cluster without ACME from waking the thread for each revision.
            tokio::time::sleep(Duration::from_millis(100)).await;
            return Ok(SLEEP_MAX);
        }
        if self.fenced_at.is_none() {
            self.context.write(Vec::new()).await?;
            self.fenced_at = Some(self.context.leader.states().borrow().revision());
        }
        if Some(table.revision) < self.fenced_at {
            return Ok(SLEEP_MAX);
        }
        let own_keys = Vec::from_iter(self.context.live.keyring().key_ids());
        let is_lost = |id: &str, key: &str| {
            self.running.values().all(|work| work.id != id) && self.node.key_census().is_lost(key)
        };
        for batch in
            lost::make_due(&self.context.status(), &own_keys, is_lost, now()).chunks(BATCH_MAX)
        {
            self.context.write(batch.to_vec()).await?;
        }
        let started = Instant::now();
        let running: Vec<_> = self.running.values().collect();
        let plan =
            Pass::new(&table, &self.context.status(), &running, now()).plan(&mut self.arrivals);
        drop(table);
        let computed = started.elapsed();
        for batch in plan.changes.chunks(BATCH_MAX) {
            self.context.write(batch.to_vec()).await?;
        }
        for work in plan.work {
            let job = Job::run(Rc::clone(&self.context), work.clone());
            self.running.insert(self.jobs.spawn_local(job).id(), work);
        }
        self.reseal().await?;
        tokio::time::sleep(computed * PAUSE_FACTOR).await;
        Ok(Duration::from_millis(plan.wake_at.0.saturating_sub(now().0)).min(SLEEP_MAX))
    }

    /// Adds a copy with the current sealing key to each secret that lacks one, and removes the other
    /// copies once all members use that key. This waits until no job is running, because a job may
    /// replace the same document.
    async fn reseal(&mut self) -> Result<(), WriteError> {
        let keyring = self.context.live.keyring();
        let sole = common_key(&self.node, &keyring);
        let keys = (keyring.sealing_id(), keyring.key_ids().count(), sole);
        if keys == self.sealed_with || !self.running.is_empty() {
            return Ok(());
        }
        let status = self.context.status();
        let sole = keys.2.as_ref();
        let mut changes = self.resealed(&status, sole, |it: &mut Issued| &mut it.private_key);
        changes.extend(self.resealed(&status, sole, |it: &mut AcmeAccount| &mut it.credentials));
        changes.extend(self.resealed(&status, sole, |it: &mut Order| &mut it.private_key));
        for batch in changes.chunks(BATCH_MAX) {
            self.context.write(batch.to_vec()).await?;
        }
        self.sealed_with = keys;
        Ok(())
    }

    fn resealed<T: Stored>(
        &self,
        status: &Status,
        sole_key: Option<&String>,
        secret: fn(&mut T) -> &mut SealedCopies,
    ) -> Changes {
        let keyring = self.context.live.keyring();
        let reseal = |(id, mut document): (&str, T)| {
            let key = T::key(id);
            let copies = secret(&mut document);
            let plain = self.context.open(&key, copies)?;
            let copy = keyring.seal(secret_location(&key), &plain, None).ok()?;
            let is_sole = sole_key == Some(&copy.key_id);
            update_copies(copies, copy, is_sole).then(|| document.put(id))
        };
        T::all(status).filter_map(reseal).collect()
    }
}
