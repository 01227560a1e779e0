//! Passes the configuration to the running parts of a node.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::{NodeConfig, Overrides};

/// A handle to the node's current configuration, which a reload replaces. Clones share it.
///
/// Reading it needs no lock, because requests read it too.
#[derive(Debug, Clone)]
pub struct Settings(Arc<ArcSwap<NodeConfig>>);

impl Settings {
    /// Creates a handle with its first configuration.
    pub fn new(config: NodeConfig) -> Settings {
        Settings(Arc::new(ArcSwap::from_pointee(config)))
    }

    /// Returns the current configuration.
    pub fn get(&self) -> Arc<NodeConfig> {
        self.0.load_full()
    }

    /// Replaces the configuration.
    pub fn set(&self, config: NodeConfig) {
        self.0.store(Arc::new(config));
    }
}

impl Default for Settings {
    /// Returns the settings of a node without a file.
    fn default() -> Settings {
        let config = NodeConfig::standalone(Overrides::default());
        Settings::new(config.expect("the built-in configuration is valid"))
    }
}
