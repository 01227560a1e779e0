//! Reads the API server's defaults when objects have unknown fields.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::server::{Client, Defaults, Store};
use crate::translation::Translation;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The server publishes a new schema only some time after it has started to use it.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The progress of reading the defaults.
pub(super) struct DefaultsReader {
    client: Rc<Client>,
    /// The unknown fields at the last successful attempt.
    checked: BTreeSet<String>,
    interval: Duration,
    next_attempt: Instant,
    error: Option<String>,
}

impl DefaultsReader {
    pub(super) fn new(client: Rc<Client>) -> DefaultsReader {
        DefaultsReader {
            client,
            checked: BTreeSet::new(),
            interval: INTERVAL_MIN,
            next_attempt: Instant::now(),
            error: None,
        }
    }

    /// Returns true if the defaults have been read for all unknown fields.
    pub(super) fn cover(&self, translation: &Translation) -> bool {
        translation.unknown_fields().is_subset(&self.checked)
    }

    /// Reads the defaults if necessary. Returns false if the translation must not be written yet,
    /// because it may refuse an object for a field that is only a default.
    pub(super) async fn settle(&mut self, translation: &mut Translation, store: &Store) -> bool {
        let unknown = translation.unknown_fields();
        let has_new_fields = !unknown.is_subset(&self.checked);
        let is_due =
            Instant::now() >= self.next_attempt || (has_new_fields && self.error.is_none());
        if unknown.is_empty() || !is_due {
            self.error.take_if(|_| !has_new_fields);
            return !has_new_fields;
        }
        self.interval = if has_new_fields {
            INTERVAL_MIN
        } else {
            INTERVAL_MAX.min(2 * self.interval)
        };
        let fetched = timeout(TIMEOUT, Defaults::fetch(&self.client, store)).await;
        self.next_attempt = Instant::now() + self.interval;
        self.error = match fetched {
            Ok(Ok(defaults)) => {
                self.checked = unknown;
                self.error = None;
                return !translation.set_defaults(defaults);
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the API server does not respond".to_owned()),
        };
        self.error.take_if(|_| !has_new_fields);
        !has_new_fields
    }

    pub(super) fn problem(&self) -> Option<String> {
        let error = self.error.as_ref()?;
        Some(format!(
            "no route is changed, because the defaults of unknown fields cannot be read: {error}"
        ))
    }
}
