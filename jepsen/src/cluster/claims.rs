//! Exclusive claims on nodes, so that only one fault or membership change at a time can stop or
//! start a node.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// The set of claimed nodes. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub(crate) struct Claims(Arc<Mutex<BTreeSet<u32>>>);

/// A claim on some nodes, released on drop.
#[derive(Debug)]
pub(crate) struct Claim {
    nodes: Vec<u32>,
    claims: Claims,
}

impl Claims {
    /// Claims either all of `nodes` or none of them. The error is the ID of a node that is already
    /// claimed.
    pub(crate) fn take(&self, nodes: &[u32]) -> Result<Claim, u32> {
        let mut taken = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(id) = nodes.iter().find(|id| taken.contains(id)) {
            return Err(*id);
        }
        taken.extend(nodes);
        Ok(Claim {
            nodes: nodes.to_vec(),
            claims: self.clone(),
        })
    }
}

impl Claim {
    /// Makes the claim permanent.
    pub(crate) fn keep(mut self) {
        self.nodes.clear();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut taken = self.claims.0.lock().unwrap_or_else(PoisonError::into_inner);
        for id in &self.nodes {
            taken.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_claimed_atomically_and_released() {
        let claims = Claims::default();
        let first = claims.take(&[1, 2]).unwrap();
        assert_eq!(claims.take(&[3, 2]).unwrap_err(), 2);
        let third = claims.take(&[3]).unwrap();
        drop(first);
        assert_eq!(claims.take(&[3]).unwrap_err(), 3);
        drop(third);
        drop(claims.take(&[1, 2, 3]).unwrap());
        claims.take(&[2]).unwrap().keep();
        assert_eq!(claims.take(&[1, 2]).unwrap_err(), 2);
    }
}
