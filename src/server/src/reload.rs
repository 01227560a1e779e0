//! Applies the configuration again on SIGHUP. [`Key`] declares which keys that includes.
//!
//! The steps that can fail (reading, validating, binding) come first, so that an error changes
//! nothing. Then new listeners start, changed listeners apply their options to new connections, and
//! removed listeners are drained. A node that has no table yet makes the same changes to its
//! reserved ports.
//!
//! The node's own certificates are reloaded immediately instead of at the next poll
//! ([`certificates`](super::certificates)). Changes to other settings are only reported, because they
//! require a restart.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use raftgate_config::{ConfigError, Key, ListenerConfig, NodeConfig};
use raftgate_model::Timestamp;
use raftgate_observe::RequestRecords;
use raftgate_proxy::BoundListener;
use raftgate_table::samples::Shapes;
use raftgate_table::troubles::Trouble;
use thiserror::Error;
use tokio::task;
use tracing::{error, info, warn};

use super::addresses::{Group, Site};
use super::exporter::{self, Exporter};
use super::inherited::Inherited;
use super::restart::Process;
use super::sinks::open_access_log;
use super::{ReadConfig, Server, ServerError, listen};

/// The reason that a reloaded configuration is rejected.
#[derive(Debug, Error)]
enum ReloadError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A new listener cannot be bound, or a listener's TLS settings are invalid.
    #[error(transparent)]
    Listener(#[from] ServerError),
    /// The admin API would be open, or no client could use it.
    #[error(
        "configuration key `admin.tokens`: the admin API would be left without any credential; \
         keep a token, or create an admin account with `raftgate access init`"
    )]
    NoCredential,
    /// The task that reads the configuration panicked.
    #[error("failed to read the configuration: {0}")]
    Read(#[from] task::JoinError),
}

/// Applies the keys that say how much the node remembers about its requests.
pub(super) fn size_recorders(config: &NodeConfig, shapes: &Shapes, records: &RequestRecords) {
    shapes.set_enabled(config.shapes, Instant::now());
    let now = Timestamp::of(SystemTime::now());
    records.kept.set_budget(config.request_bytes(), now);
    records.callers.set_enabled(config.request_bytes() > 0);
}

impl Server {
    /// Applies the settings that can change at run time. If an error occurs, it is logged and the
    /// settings stay unchanged. The node's own certificates are reloaded in either case.
    pub(super) async fn reload(&mut self, reread: &ReadConfig) {
        let certificates = self.certificates.clone();
        if let Err(error) = task::spawn_blocking(move || certificates.renew()).await {
            error!(%error, "cannot check the certificates for changes");
        }
        let result = match self.apply_config(reread).await {
            Ok(()) => "applied",
            Err(error) => {
                error!(
                    error = &error as &dyn std::error::Error,
                    "configuration refused: the listeners stay as they are, and so do the tokens"
                );
                let reason = format!(
                    "The reload was refused, so the former listeners and tokens still apply: \
                     {error}. Fix that, and reload again."
                );
                self.live.troubles().set(Trouble::Reload, vec![reason]);
                "refused"
            }
        };
        self.open_resources().await;
        self.metrics
            .config_reloads
            .with_label_values(&[result])
            .inc();
    }

    async fn apply_config(&mut self, reread: &ReadConfig) -> Result<(), ReloadError> {
        let read = Arc::clone(reread);
        let config = task::spawn_blocking(move || read()).await??;
        config
            .admin
            .placeholder_errors()
            .next()
            .map_or(Ok(()), Err)?;
        if self.callers.would_lose_all(&config.admin.tokens) && !self.has_admin_account() {
            return Err(ReloadError::NoCredential);
        }
        let access_log = (self.config.access_log != config.access_log)
            .then(|| open_access_log(&config, &self.metrics))
            .transpose()?;
        exporter::check(&config)?;
        // A node that has no proxy yet starts its exporter together with that.
        let exporter = (self.proxy.is_some() && self.config.tracing != config.tracing)
            .then(|| Exporter::start(&config, self.node.node_id(), &self.metrics))
            .transpose()?;
        let (added, changed, gone) = self.reload_listeners(&config.listeners).await?;

        // Nothing fails from here on.
        size_recorders(&config, &self.shapes, &self.records);
        if let Some(log) = access_log {
            self.sinks.set_access_log(log);
        }
        if let Some(exporter) = exporter {
            self.sinks.set_exporter(exporter, &self.metrics);
        }
        if let Some(proxy) = &self.proxy {
            proxy.set_sinks(&self.sinks.for_requests());
        }
        if self.config.admin.tokens != config.admin.tokens {
            self.callers.set_tokens(&config.admin.tokens);
            info!(count = config.admin.tokens.len(), "admin tokens replaced");
        }
        self.process.iter_mut().for_each(Process::remember_file);
        self.config.reload(&config);
        self.report_unapplied(&config);
        info!(added, changed, gone, "listeners read again");
        Ok(())
    }

    /// Returns the numbers of addresses that were added, changed and removed.
    async fn reload_listeners(
        &mut self,
        listeners: &[ListenerConfig],
    ) -> Result<(usize, usize, usize), ServerError> {
        let file = Group::all(listeners);
        let mut groups = file.clone();
        for group in &mut groups {
            self.aim_redirects(&mut group.listeners, &file);
            group.options()?;
        }
        if let Some(proxy) = &mut self.proxy {
            self.resources.make_room(proxy, listeners).await;
        }
        let Changes {
            sites,
            added,
            changed,
            gone,
        } = Changes::of(&self.sites, groups, self.config.workers)?;
        let counts = (added.len(), changed.len(), gone.len());
        match &mut self.proxy {
            Some(proxy) => {
                listen(&added)?;
                added.into_iter().for_each(|bound| proxy.listen(bound));
                changed.iter().for_each(|site| site.apply(proxy));
                for site in gone {
                    site.close(proxy).await;
                }
            }
            None => {
                self.listeners
                    .retain(|bound| !gone.iter().any(|site| site.has(bound)));
                for site in changed {
                    if let Some(bound) = self.listeners.iter_mut().find(|bound| site.has(bound)) {
                        bound.set(site.options.0, site.options.1);
                        bound.set_roles(site.roles);
                    }
                }
                self.listeners.extend(added);
            }
        }
        self.sites = sites;
        Ok(counts)
    }

    /// Reports the keys whose value in `config` needs a restart.
    fn report_unapplied(&self, config: &NodeConfig) {
        let command = self.process.as_ref().and_then(Process::command);
        let mut waiting = Vec::new();
        for &Key { name: key, .. } in self.config.differences(config) {
            waiting.push(format!("`{key}`"));
            warn!(
                key,
                command,
                "configuration key changed, but the change takes effect only after a restart"
            );
        }
        let advice = command.map_or_else(
            || "Restart it".to_owned(),
            |command| format!("On its machine, run `{command}`"),
        );
        let restart =
            (!waiting.is_empty()).then(|| format!("{advice} to apply {}.", waiting.join(", ")));
        self.live
            .troubles()
            .set(Trouble::Reload, Vec::from_iter(restart));
    }

    /// Returns true if an admin account has a token that is still valid, or another identity.
    fn has_admin_account(&self) -> bool {
        let state = self.node.state();
        let now = Timestamp::of(SystemTime::now());
        state
            .access()
            .admins()
            .any(|admin| self.callers.can_reach(admin, now))
    }
}

/// The differences between the current and the configured listeners.
struct Changes {
    /// All sites after the reload.
    sites: Vec<Site>,
    added: Vec<BoundListener>,
    changed: Vec<Site>,
    gone: Vec<Site>,
}

impl Changes {
    /// Computes the changes, binding new addresses and loading TLS files.
    fn of(present: &[Site], groups: Vec<Group>, workers: usize) -> Result<Changes, ServerError> {
        let mut changes = Changes {
            sites: Vec::new(),
            added: Vec::new(),
            changed: Vec::new(),
            gone: Vec::new(),
        };
        let is_gone = |site: &&Site| !groups.iter().any(|group| group.is_of(site));
        changes.gone = present.iter().filter(is_gone).cloned().collect();
        for group in groups {
            let Some(site) = present.iter().find(|site| group.is_of(site)) else {
                let (site, bound) = group.bind(workers, &mut Inherited::default())?;
                changes.added.push(bound);
                changes.sites.push(site);
                continue;
            };
            let new = group.replacing(site)?;
            if new.options != site.options || new.roles != site.roles {
                changes.changed.push(new.clone());
            }
            changes.sites.push(new);
        }
        Ok(changes)
    }
}
