//! Reads a listener's `client_crl` again when it changes, and reports the revocation lists that are missing or expire.

use std::fs;
use std::iter::once;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use raftgate_base::clock;
use raftgate_model::spec::CrlSource;
use raftgate_table::troubles::Trouble;

use super::Server;
use super::addresses::Group;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the files at the last check.
#[derive(Debug, Default)]
pub(super) struct ListFiles {
    /// The inode, size and change time of each file that exists.
    versions: Vec<Option<(u64, u64, i64, i64)>>,
    /// The reasons why some of these versions are not in use.
    errors: Vec<String>,
}

impl Server {
    /// Reads the files of each address on its own, so that a damaged one delays no other. Returns the errors.
    fn reload_lists(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        for mut group in Group::all(&self.config.listeners) {
            let has_lists = group
                .listeners
                .iter()
                .any(|listener| listener.role.client_crl.is_some());
            let site = self
                .sites
                .iter_mut()
                .find(|site| has_lists && group.is_of(site));
            let Some((site, proxy)) = site.zip(self.proxy.as_mut()) else {
                continue;
            };
            group.listeners.clone_from(&site.listeners);
            match group.replacing(site) {
                Ok(new) if new.options == site.options => {}
                Ok(new) => {
                    new.apply(proxy);
                    *site = new;
                }
                Err(error) => errors.push(format!("The former lists still apply: {error}.")),
            }
        }
        errors
    }

    pub(super) fn check_revocation_lists(&mut self, files: &mut ListFiles) {
        let paths =
            self.config
                .listeners
                .iter()
                .filter_map(|listener| match &listener.role.client_crl {
                    Some(CrlSource::File(path)) => Some(path),
                    _ => None,
                });
        let version = |path| {
            fs::metadata(path)
                .ok()
                .map(|own| (own.ino(), own.len(), own.ctime(), own.ctime_nsec()))
        };
        let versions = Vec::from_iter(paths.map(version));
        // Another file may have caused the error, so it is tried again.
        if versions != files.versions || !files.errors.is_empty() {
            files.versions = versions;
            files.errors = self.reload_lists();
        }
        let now = clock::now();
        let mut problems = files.errors.clone();
        for site in self.sites.iter().chain(self.resources.sites.values()) {
            for options in once(&site.options.0).chain(&site.options.1) {
                let lists = options.tls.iter().filter_map(|tls| tls.revocation_lists());
                let gaps = lists.clone().flat_map(|lists| lists.gaps());
                problems.extend(gaps.map(|gap| format!("On listener {}, {gap}.", options.name)));
                problems.extend(lists.flat_map(|lists| lists.expiring(now)).map(|(issuer, end)| {
                    let verb = if end <= now { "has expired" } else { "expires" };
                    format!(
                        "The list of {issuer} on listener {} {verb} at {}. An expired list still applies, but \
                         lacks later revocations; get a new one from the CA.",
                        options.name, end.rfc3339()
                    )
                }));
            }
        }
        self.live.troubles().set(Trouble::Revocation, problems);
    }
}
