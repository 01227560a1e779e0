//! The status documents that block callers for some time, without a revision.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::kinds::policy::networks::parse_network;
use crate::{CommandBody, Name, Status, StatusChanges, Stored, Timestamp};

/// The key under which a command carries an [`Order`]. It is never stored.
const ORDER_KEY: &str = "block-order";
const CONSUMER_PREFIX: &str = "consumer/";

/// The caller that a block applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// The clients in a network.
    Network(IpNet),
    /// An authenticated consumer.
    Consumer(Name),
}

impl Target {
    /// Parses an address or a network.
    ///
    /// # Errors
    ///
    /// Returns a message for the user.
    pub fn network(text: &str) -> Result<Target, String> {
        parse_network(text).map(Target::Network)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Network(network) if network.prefix_len() == network.max_prefix_len() => {
                network.addr().fmt(f)
            }
            Target::Network(network) => network.fmt(f),
            Target::Consumer(name) => write!(f, "{CONSUMER_PREFIX}{name}"),
        }
    }
}

/// The identity of a block. Its text is `PREFIXES/TARGET`, with commas between the prefixes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockId {
    /// The caller.
    pub target: Target,
    /// The name prefixes of the routes on which a team has blocked the caller. Without any, it is blocked everywhere.
    pub prefixes: Vec<String>,
}

impl BlockId {
    /// Returns true if the block applies to a request for `route`, or to one that has not been routed.
    pub fn covers(&self, route: Option<&Name>) -> bool {
        let owns = |route: &Name| {
            self.prefixes
                .iter()
                .any(|prefix| route.as_str().starts_with(prefix))
        };
        self.prefixes.is_empty() || route.is_some_and(owns)
    }
}

impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.prefixes.join(","), self.target)
    }
}

impl FromStr for BlockId {
    type Err = ();

    fn from_str(text: &str) -> Result<BlockId, ()> {
        let (prefixes, target) = text.split_once('/').ok_or(())?;
        let target = match target.strip_prefix(CONSUMER_PREFIX) {
            Some(name) => Target::Consumer(Name::in_effect(name).map_err(drop)?),
            None => Target::network(target).map_err(drop)?,
        };
        let prefixes = prefixes.split_terminator(',').map(str::to_owned).collect();
        Ok(BlockId { target, prefixes })
    }
}

/// A block, whose ID is a [`BlockId`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The account that has set the block.
    pub actor: String,
    /// The reason that the account has given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The time at which the block was set.
    pub since: Timestamp,
    /// The time at which the block ends.
    pub until: Timestamp,
}

impl Stored for Block {
    const PREFIX: &'static str = "block/";
}

/// A change of blocks that depends on the stored ones when the command is applied. It needs feature level 53.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The block to set, and its IDs. An ID keeps a stored block that lasts longer.
    pub set: Option<(Block, Vec<String>)>,
    /// The IDs of the blocks to remove.
    pub lifted: Vec<String>,
    /// A time, and the IDs of blocks to remove if they have ended by then. Another client may just have renewed one.
    pub ended: Option<(Timestamp, Vec<String>)>,
}

impl Order {
    /// Returns the command that carries this order.
    pub fn command(&self) -> CommandBody {
        let document = serde_json::to_vec(self).ok().map(Bytes::from);
        CommandBody::ChangeStatus(StatusChanges {
            term: None,
            documents: vec![(ORDER_KEY.to_owned(), document)],
        })
    }

    /// Returns the order that `changes` carry.
    pub(crate) fn read(changes: &StatusChanges) -> Option<Order> {
        match &changes.documents[..] {
            [(key, Some(document))] if key == ORDER_KEY => serde_json::from_slice(document).ok(),
            _ => None,
        }
    }

    /// Returns the changes that the order makes to `status`.
    pub(crate) fn effect(&self, status: &Status) -> StatusChanges {
        let ends_before =
            |id: &str, time| Block::read(status, id).is_none_or(|stored| stored.until < time);
        let mut documents = Vec::from_iter(self.lifted.iter().map(|id| Block::remove(id)));
        if let Some((time, ids)) = &self.ended {
            documents.extend(
                ids.iter()
                    .filter(|id| ends_before(id, *time))
                    .map(|id| Block::remove(id)),
            );
        }
        if let Some((block, ids)) = &self.set {
            // All entries of a list share one buffer.
            let (_, document) = block.put("");
            let later = ids.iter().filter(|id| ends_before(id, block.until));
            documents.extend(later.map(|id| (Block::key(id), document.clone())));
        }
        StatusChanges {
            term: None,
            documents,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, State};

    #[test]
    fn an_id_survives_its_text() {
        for text in [
            "/203.0.113.0/24",
            "/203.0.113.9",
            "/2001:db8::/64",
            "a-,b-/::1",
            "a-/consumer/acme",
        ] {
            assert_eq!(text.parse::<BlockId>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn neither_a_shorter_block_nor_a_late_cleanup_ends_a_block() {
        let ids = || vec!["/192.0.2.1".to_owned()];
        let set = |until| {
            let block = Block {
                actor: "a".into(),
                message: None,
                since: Timestamp(0),
                until: Timestamp(until),
            };
            Order {
                set: Some((block, ids())),
                ..Order::default()
            }
        };
        let clean = |time| Order {
            ended: Some((Timestamp(time), ids())),
            ..Order::default()
        };
        let lift = Order {
            lifted: ids(),
            ..Order::default()
        };
        let mut state = State::default();
        for (order, expected) in [
            (set(100), Some(100)),
            (set(50), Some(100)),
            (set(200), Some(200)),
            (clean(150), Some(200)),
            (clean(250), None),
            (set(300), Some(300)),
            (lift, None),
        ] {
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: "test".into(),
                body: order.command(),
            });
            let until = Block::read(state.status(), &ids()[0]).map(|block| block.until.0);
            assert_eq!((until, state.revision().0), (expected, 0), "{order:?}");
        }
    }
}
