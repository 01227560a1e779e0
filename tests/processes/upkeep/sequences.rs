//! Draws sequences of the operator's commands. After each, a node must still join, and every secret open.

use std::collections::BTreeMap;

use raftgate_identity::secrets::rotation::resealed;
use raftgate_model::Kind;

use super::*;

#[derive(Debug, Clone, Copy)]
enum Step {
    Invite,
    Join,
    Remove,
    Move,
    BeginRotation,
    FinishRotation,
    Backup,
    Recover,
    Restore,
}

const STEPS: [Step; 9] = [
    Step::Invite,
    Step::Join,
    Step::Remove,
    Step::Move,
    Step::BeginRotation,
    Step::FinishRotation,
    Step::Backup,
    Step::Recover,
    Step::Restore,
];

struct Operator {
    machines: Machines,
    random: fastrand::Rng,
    /// The node's ID on each machine that runs a member.
    members: BTreeMap<usize, u64>,
    is_rotating: bool,
    secret_count: usize,
    /// The last backup, the keys at that time, and its number of secrets.
    saved: Option<(PathBuf, PathBuf, usize)>,
    last_address: usize,
}

impl Operator {
    fn any_member(&mut self) -> usize {
        *self.random.choice(self.members.keys()).unwrap()
    }

    fn any_other(&mut self, index: usize) -> Option<usize> {
        let others = Vec::from_iter(self.members.keys().copied().filter(|&other| other != index));
        self.random.choice(others)
    }

    /// Returns a machine without a node. It keeps its file and its backups.
    fn free_machine(&mut self) -> usize {
        let free = Vec::from_iter((0..5).filter(|index| !self.members.contains_key(index)));
        let index = self.random.choice(free).unwrap();
        let _ = fs::remove_dir_all(self.machines.0.nodes[index].data_dir());
        index
    }

    fn kill_all(&mut self) {
        for index in std::mem::take(&mut self.members).into_keys() {
            self.machines.0.nodes[index].kill();
        }
    }

    async fn note_member(&mut self, index: usize) {
        let id = self.machines.view(index).await["nodeId"].as_u64().unwrap();
        self.members.insert(index, id);
    }

    async fn run(&self, index: usize, command: &str) {
        if let Err(text) = self.machines.on(index, command).await {
            panic!("{command}: {text}\n{}", self.machines.0.nodes[index].log());
        }
    }

    async fn take(&mut self, step: Step) {
        let index = self.any_member();
        match step {
            Step::Invite if self.is_rotating => {
                assert_refused(
                    self.machines.on(index, "cluster invite").await,
                    "rotate --finish",
                );
            }
            Step::Invite => {
                // This machine never starts.
                let invitation =
                    invitation_in(&self.machines.on(index, "cluster invite").await.unwrap());
                let machine = self.free_machine();
                self.machines.join(machine, &invitation).await.unwrap();
            }
            Step::Join => self.join().await,
            Step::Remove => self.remove(index).await,
            Step::Move => self.move_member(index).await,
            Step::BeginRotation => {
                self.run(index, "cluster rotate --yes").await;
                self.is_rotating = true;
            }
            Step::FinishRotation => self.finish_rotation().await,
            Step::Backup => self.save().await,
            Step::Recover => self.recover().await,
            Step::Restore => self.restore().await,
        }
        self.choose_voters().await;
        self.secret_count += 1;
        let index = self.any_member();
        self.machines
            .add_secret(index, &format!("s{}", self.secret_count))
            .await;
    }

    async fn join(&mut self) {
        if self.is_rotating {
            self.finish_rotation().await;
        }
        if self.members.len() < 4 {
            let (inviter, machine) = (self.any_member(), self.free_machine());
            self.machines.admit(inviter, machine).await;
            self.note_member(machine).await;
        }
    }

    /// Leaves one voter or three, because two would lose their quorum while one moves.
    async fn choose_voters(&self) {
        let first = *self.members.keys().next().unwrap();
        let count = if self.members.len() < 3 { 1 } else { 3 };
        for (place, id) in self.members.values().enumerate() {
            let verb = if place < count { "promote" } else { "demote" };
            self.machines
                .wait_for(first, &format!("cluster {verb} {id}"), |_| true)
                .await;
        }
    }

    async fn remove(&mut self, index: usize) {
        if let Some(other) = self.any_other(index) {
            self.run(other, &format!("cluster promote {}", self.members[&other]))
                .await;
            self.run(
                other,
                &format!("cluster remove {} --yes", self.members[&index]),
            )
            .await;
            self.members.remove(&index);
            self.machines.0.nodes[index].kill();
        }
    }

    async fn move_member(&mut self, index: usize) {
        self.machines.0.nodes[index].stop();
        self.last_address += 1;
        self.machines.renumber(index, self.last_address);
        self.machines.0.nodes[index].start();
        let command = format!(
            "cluster move {} {}:7081",
            self.members[&index], self.machines.0.nodes[index].host
        );
        let first = *self.members.keys().next().unwrap();
        let at = if self.members.len() < 3 {
            first
        } else {
            self.any_other(index).unwrap()
        };
        // The command fails until the node has started.
        self.machines.wait_for(at, &command, |_| true).await;
        self.machines.wait_for(index, "get routes", |_| true).await;
    }

    /// Follows the commands' advice until the rotation is finished. Each removal or recovery adds one.
    async fn finish_rotation(&mut self) {
        let index = self.any_member();
        for _ in 0..2 {
            self.run(index, "cluster rotate --yes").await;
            match self
                .machines
                .on(index, "cluster rotate --finish --yes")
                .await
            {
                Ok(_) => return self.is_rotating = false,
                said => assert_refused(said, "another rotation has begun"),
            }
        }
        panic!("the second rotation has caused a third");
    }

    async fn save(&mut self) {
        let index = self.any_member();
        let backup = self.machines.back_up(index).await;
        self.saved = Some((backup, self.machines.export(index).await, self.secret_count));
    }

    async fn recover(&mut self) {
        // The first machine may be the only voter, which needs no recovery.
        let first = *self.members.keys().next().unwrap();
        let Some(index) = self.any_other(first) else {
            return;
        };
        self.kill_all();
        let (code, text) = crate::recovery::recover(&self.machines.0.nodes[index], &["--yes"], "");
        assert_eq!(code, Some(0), "{text}");
        self.machines.start(index).await;
        self.note_member(index).await;
    }

    async fn restore(&mut self) {
        if self.saved.is_none() {
            self.save().await;
        }
        let (backup, keys, secret_count) = self.saved.clone().unwrap();
        self.kill_all();
        let index = self.free_machine();
        self.machines.restore(index, &backup, &keys).await.unwrap();
        self.machines.start(index).await;
        self.run(index, "cluster voters manual").await;
        self.note_member(index).await;
        self.is_rotating = false;
        self.secret_count = secret_count;
    }

    async fn check_new_node(&mut self) {
        if self.is_rotating {
            self.finish_rotation().await;
        }
        let (inviter, machine) = (self.any_member(), self.free_machine());
        self.machines.admit(inviter, machine).await;
        let backup = Backup::read(&self.machines.back_up(machine).await).unwrap();
        let state = backup.state();
        let certificates = Vec::from_iter(state.resources_after(Kind::Certificate, None));
        assert_eq!(certificates.len(), self.secret_count);
        for index in self.members.keys().chain([&machine]) {
            raftgate_testing::wait::until("every secret opens", || {
                let keys = ClusterKeys::open(
                    &self.machines.0.nodes[*index].data_dir(),
                    Default::default(),
                )
                .unwrap();
                certificates
                    .iter()
                    .all(|own| resealed(keys.keyring(), state, &own.key, &own.spec).is_ok())
            })
            .await;
        }
    }
}

/// Takes each step `rounds` times, in an order that the seed decides.
async fn operate(seed: u64, rounds: usize) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut steps = STEPS.repeat(rounds);
    // Further members give the other steps something to do.
    steps.extend([Step::Join].repeat(rounds));
    random.shuffle(&mut steps);
    let mut operator = Operator {
        machines: Machines::with_learners(&[1]).await,
        random,
        members: BTreeMap::from([(0, 1), (1, 2)]),
        is_rotating: false,
        secret_count: 0,
        saved: None,
        last_address: 10,
    };
    for step in steps {
        eprintln!("seed {seed}: {step:?} with {:?}", operator.members);
        operator.take(step).await;
    }
    operator.check_new_node().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_and_every_secret_opens_after_any_commands() {
    for seed in raftgate_testing::seeds("RAFTGATE_UPKEEP_SEEDS", 2) {
        operate(seed, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/long runs it"]
async fn a_node_joins_and_every_secret_opens_after_many_commands() {
    for seed in raftgate_testing::seeds("RAFTGATE_UPKEEP_SEEDS", 6) {
        operate(seed, 3).await;
    }
}
