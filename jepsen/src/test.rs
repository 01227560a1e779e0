//! The parameters and results of a test.

/// The parameters of a test, which are sufficient to repeat it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Test {
    pub(crate) workload: Workload,
    /// The names of the requested faults, if any.
    pub(crate) nemeses: Vec<String>,
    pub(crate) nodes: u32,
    pub(crate) seconds: u64,
    pub(crate) seed: u64,
    /// The isolation method: `namespaces` or `loopback`.
    pub(crate) isolation: String,
    /// The command that replays the test.
    pub(crate) command: String,
}

/// The operations that the clients perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Workload {
    Register,
    Txn,
    Set,
    Watch,
    Traffic,
    Membership,
    Endpoints,
    Limits,
    Tokens,
    Ephemeral,
    Listeners,
    Cache,
    Deploys,
    Quotas,
    Capacity,
    Trials,
}

/// The output of the checkers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Results {
    /// One verdict per invariant, plus verdicts about the run itself, such as coverage.
    pub(crate) verdicts: Vec<Verdict>,
    /// Statistics by name, such as operation counts, lost writes and recovery time.
    pub(crate) numbers: Vec<(String, f64)>,
}

/// The result for one invariant or check.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Verdict {
    /// An invariant such as `I1`, or a check such as `coverage` or `operations`.
    pub(crate) name: String,
    pub(crate) outcome: Outcome,
    /// A summary of the evidence. For a failure, this lists the first events that demonstrate it.
    pub(crate) detail: String,
}

/// The outcome of a check. A run passes if all outcomes are `Pass` or `NotTested`, and at least one
/// is `Pass`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Pass,
    Fail,
    /// The check was inconclusive, which is not a pass.
    Unknown,
    /// The workload does not test this invariant.
    NotTested,
}
