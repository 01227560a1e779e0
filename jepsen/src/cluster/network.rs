//! The network between the nodes, and its faults.
//!
//! A fault adds [`Rules`] and receives a [`Token`] that it later uses to remove them. If several
//! rules apply to a link, the most severe value of each setting is used. Rules are enforced by
//! [`Namespaces`] (on packets, using nftables) or by [`Links`] (on TCP connections, using proxies).

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

use tokio::sync::Mutex;

use super::links::Links;
use super::namespaces::Namespaces;

/// A directed link from one node to another.
pub(crate) type Link = (u32, u32);

/// The faults on a link. Packet filtering supports only `cut`, `loss_percent` and `peer_port`; the
/// other faults need a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Whether all traffic is blocked.
    pub(crate) cut: bool,
    /// The percentage of packets or chunks that are lost.
    pub(crate) loss_percent: u32,
    /// The added latency.
    pub(crate) delay: Duration,
    /// The bandwidth limit, shared by all connections. `None` means unlimited.
    pub(crate) bytes_per_second: Option<u32>,
    /// The percentage of chunks that are truncated. Truncating a chunk also closes its connection.
    pub(crate) torn_percent: u32,
    /// Whether existing connections go silent and do not even deliver a close. They are reset when
    /// the fault ends. New connections are not affected.
    pub(crate) half_open: bool,
    /// The state of the receiver's peer port. Proxies do not support this.
    pub(crate) peer_port: Port,
    /// Whether packets above 1,450 bytes are dropped.
    pub(crate) has_wrong_mtu: bool,
}

/// The treatment of packets to a port, in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Port {
    Open,
    Refused,
    Dropped,
}

impl Rule {
    /// A rule that blocks all traffic.
    pub(crate) const CUT: Rule = Rule {
        cut: true,
        ..Rule::SOUND
    };

    /// A rule without faults.
    pub(crate) const SOUND: Rule = Rule {
        cut: false,
        loss_percent: 0,
        delay: Duration::ZERO,
        bytes_per_second: None,
        torn_percent: 0,
        half_open: false,
        peer_port: Port::Open,
        has_wrong_mtu: false,
    };

    fn worst(self, other: Rule) -> Rule {
        Rule {
            cut: self.cut || other.cut,
            loss_percent: self.loss_percent.max(other.loss_percent),
            delay: self.delay.max(other.delay),
            bytes_per_second: [self.bytes_per_second, other.bytes_per_second]
                .into_iter()
                .flatten()
                .min(),
            torn_percent: self.torn_percent.max(other.torn_percent),
            half_open: self.half_open || other.half_open,
            peer_port: self.peer_port.max(other.peer_port),
            has_wrong_mtu: self.has_wrong_mtu || other.has_wrong_mtu,
        }
    }
}

/// The packets or TCP chunks that a rule has affected. Unaffected traffic is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Affected {
    pub(crate) pieces: u64,
    pub(crate) bytes: u64,
}

impl AddAssign for Affected {
    fn add_assign(&mut self, other: Affected) {
        self.pieces += other.pieces;
        self.bytes += other.bytes;
    }
}

impl fmt::Display for Affected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} packets or pieces of {} bytes",
            self.pieces, self.bytes
        )
    }
}

/// Rules by link. Links without an entry have no faults.
pub(crate) type Rules = BTreeMap<Link, Rule>;

/// A handle to a set of active rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token(u64);

/// The network that connects the nodes.
#[derive(Debug)]
pub(crate) struct Network {
    means: Mechanism,
    active: Mutex<ActiveRules>,
}

/// The routing of one node's packets to two other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// Packets reach their intended destination.
    Right,
    /// Every packet is rejected with a reset, which ends all connections.
    Reset,
    /// New connections to either of the two nodes reach the other node instead.
    Swapped,
}

/// The mechanism that enforces rules.
#[derive(Debug)]
pub(crate) enum Mechanism {
    Namespaces(Namespaces),
    Links(Links),
}

#[derive(Debug, Default)]
struct ActiveRules {
    next: u64,
    rules: BTreeMap<Token, Rules>,
}

impl ActiveRules {
    fn effective(&self) -> Rules {
        let mut effective = Rules::new();
        for (link, rule) in self.rules.values().flatten() {
            let known = effective.entry(*link).or_insert(Rule::SOUND);
            *known = known.worst(*rule);
        }
        effective
    }
}

impl Network {
    /// Creates a network without faults.
    pub(crate) fn new(means: Mechanism) -> Network {
        Network {
            means,
            active: Mutex::default(),
        }
    }

    /// Sets how packets from `sender` to the peer addresses of two other nodes are routed.
    pub(crate) async fn direct(
        &self,
        sender: u32,
        pair: (u32, u32),
        direction: Direction,
    ) -> anyhow::Result<()> {
        match &self.means {
            Mechanism::Namespaces(namespaces) => namespaces.direct(sender, pair, direction).await,
            Mechanism::Links(_) => anyhow::bail!(
                "TCP proxies cannot swap addresses; this fault needs network namespaces"
            ),
        }
    }

    /// Adds rules, and returns a token for removing them.
    pub(crate) async fn disturb(&self, rules: Rules) -> anyhow::Result<Token> {
        let mut active = self.active.lock().await;
        active.next += 1;
        let token = Token(active.next);
        active.rules.insert(token, rules);
        self.apply(active.effective()).await?;
        Ok(token)
    }

    /// Removes the rules that `token` identifies.
    pub(crate) async fn restore(&self, token: Token) -> anyhow::Result<()> {
        let mut active = self.active.lock().await;
        active.rules.remove(&token);
        self.apply(active.effective()).await
    }

    /// Removes all rules.
    pub(crate) async fn heal(&self) -> anyhow::Result<()> {
        let mut active = self.active.lock().await;
        active.rules.clear();
        self.apply(Rules::new()).await
    }

    /// Returns the traffic on these links that was affected since the rules last changed.
    pub(crate) async fn met(&self, links: impl Iterator<Item = Link>) -> anyhow::Result<Affected> {
        let mut sum = Affected::default();
        for link in links {
            sum += match &self.means {
                Mechanism::Namespaces(namespaces) => namespaces.met(link).await?,
                Mechanism::Links(proxies) => proxies.met(link),
            };
        }
        Ok(sum)
    }

    async fn apply(&self, rules: Rules) -> anyhow::Result<()> {
        match &self.means {
            Mechanism::Namespaces(namespaces) => namespaces.apply(&rules).await,
            Mechanism::Links(links) => {
                links.apply(&rules);
                Ok(())
            }
        }
    }
}

/// Returns rules that cut every link between different groups. A node that is not in any group is
/// cut off from all other nodes.
pub(crate) fn partition(nodes: &[u32], groups: &[&[u32]]) -> Rules {
    let group = |node: u32| groups.iter().position(|group| group.contains(&node));
    let apart = |a: u32, b: u32| a != b && (group(a).is_none() || group(a) != group(b));
    let pairs = nodes
        .iter()
        .flat_map(|&a| nodes.iter().map(move |&b| (a, b)));
    pairs
        .filter(|&(a, b)| apart(a, b))
        .map(|link| (link, Rule::CUT))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_cuts_between_groups_and_nowhere_else() {
        let rules = partition(&[1, 2, 3, 4, 5], &[&[1, 2], &[3, 4, 5]]);
        assert_eq!(rules.len(), 12);
        assert!(rules.contains_key(&(1, 3)) && rules.contains_key(&(3, 1)));
        assert!(!rules.contains_key(&(1, 2)) && !rules.contains_key(&(4, 5)));
        let alone: Vec<Link> = partition(&[1, 2, 3], &[&[2, 3]]).into_keys().collect();
        assert_eq!(alone, [(1, 2), (1, 3), (2, 1), (3, 1)]);
    }

    #[test]
    fn link_gets_the_worst_of_all_rules() {
        let mut active = ActiveRules::default();
        let slow = Rule {
            delay: Duration::from_millis(50),
            bytes_per_second: Some(9),
            ..Rule::SOUND
        };
        let slower = Rule {
            bytes_per_second: Some(7),
            torn_percent: 3,
            half_open: true,
            ..Rule::SOUND
        };
        active
            .rules
            .insert(Token(1), Rules::from([((1, 2), Rule::CUT)]));
        active
            .rules
            .insert(Token(2), Rules::from([((1, 2), slow), ((2, 1), slow)]));
        active.rules.insert(Token(3), Rules::from([((1, 3), slow)]));
        active
            .rules
            .insert(Token(4), Rules::from([((1, 3), slower)]));
        let effective = active.effective();
        assert_eq!(effective[&(1, 2)], Rule { cut: true, ..slow });
        assert_eq!(effective[&(2, 1)], slow);
        assert_eq!(
            effective[&(1, 3)],
            Rule {
                delay: slow.delay,
                ..slower
            }
        );
        active.rules.remove(&Token(1));
        assert!(!active.effective()[&(1, 2)].cut);
    }
}
