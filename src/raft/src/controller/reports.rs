//! The status that running controllers report, by controller name.

use std::any::Any;
use std::collections::BTreeMap;

use parking_lot::Mutex;

type ByName = BTreeMap<&'static str, Box<dyn Any + Send>>;

/// The latest report of each controller on this node. Each controller chooses its report's type.
/// Reports are kept in memory, and are not replicated.
#[derive(Debug, Default)]
pub struct Reports(Mutex<ByName>);

impl Reports {
    /// Replaces the report of `controller`.
    pub(crate) fn set(&self, controller: &'static str, report: impl Any + Send) {
        self.0.lock().insert(controller, Box::new(report));
    }

    /// Returns the report of `controller`, or `None` if it has no report of type `T`.
    pub(crate) fn get<T: Any + Clone>(&self, controller: &str) -> Option<T> {
        self.0.lock().get(controller)?.downcast_ref().cloned()
    }

    pub(super) fn remove(&self, controller: &str) {
        self.0.lock().remove(controller);
    }
}
