//! `cluster create` and `cluster join`, which set up a node on this machine and exit.
//!
//! Both check all that they can before they change anything. The node's identity comes last, so an
//! interrupted command can be repeated.

mod enrol;
mod host;
pub(crate) mod layout;
mod node_file;
mod service;

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, bail, ensure};
use raftgate_config::NodeConfig;
use raftgate_identity::tls::{Authority, InvitationCode, NodeKey, SigningKey, Subject};
use raftgate_model::access::Credential;
use raftgate_model::upkeep::Invitation;
use raftgate_model::{StatusChanges, Stored as _, Timestamp, pem};

pub(crate) use self::layout::system_node;

use self::layout::{CREATING, Layout};
use self::node_file::NodeFile;
use crate::arguments::{CreateArguments, MachineArguments, SetupCommand};
use crate::on_runtime;
use crate::output::print::{out, warning};
use crate::start::init::shell_quote;

const CLUSTER_NAME: &str = "raftgate";

/// Writes the first state of a cluster, with these documents, and returns warnings.
/// It calls the function once its inputs are checked.
type Found = fn(
    &NodeConfig,
    &CreateArguments,
    StatusChanges,
    &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<Vec<String>>;

/// Runs `cluster create` or `cluster join`.
pub fn set_up(command: &SetupCommand, found: Found) -> anyhow::Result<()> {
    match command {
        SetupCommand::Create(arguments) => create(arguments, found),
        SetupCommand::Join {
            invitation,
            host,
            machine,
        } => join(&enrol::read_ticket(invitation)?, host.as_deref(), machine),
    }
}

fn create(arguments: &CreateArguments, found: Found) -> anyhow::Result<()> {
    let machine = &arguments.machine;
    let layout = Layout::checked(machine)?;
    let file = NodeFile::new(&layout, machine, &arguments.host)?;
    if layout.has_node() {
        ensure!(
            arguments.from.is_none(),
            "{} already has a node, so nothing was restored. First save that node's data, and \
             move it away:{}",
            layout.data.display(),
            layout.steps_to_clear()
        );
        out("this node is already set up; `raftgate cluster invite` creates an invitation");
        return start(&layout, machine);
    }
    check_no_former_node(&layout, arguments)?;
    file.check_ports()?;
    let config = NodeConfig {
        node_id: Some(1),
        ..NodeConfig::parse(&file.text(CLUSTER_NAME, &[]), &layout.config)?
    };
    let ca = Authority::create_lasting(None)?;
    let signing = SigningKey::parse(&ca.key, &pem::certificates(ca.certificate.as_bytes())?)?;
    let key = NodeKey::new(None)?;
    let end = SystemTime::now() + Invitation::LIFETIME;
    let subject = Subject::Node {
        cluster: CLUSTER_NAME,
        id: 1,
        hosts: &file.hosts(),
    };
    let certificate = signing
        .authority
        .certify(subject, &key.public, end)
        .context("--host")?;
    let ticket = InvitationCode::new(signing.id, vec![file.advertised()])?;
    let (id, hash) = InvitationCode::identify(&ticket.secret);
    let invitation = Invitation {
        hash,
        authority: signing.id,
        expires_at: Timestamp::of(end),
        uses: 2,
        replaces: None,
        replaces_learner: false,
        author: "create".to_owned(),
        credential: Credential::Node,
        node: Some(1),
        file_token: None,
    };
    let prepare = || {
        layout.write_tls(&[(CREATING, "")])?;
        file.write(CLUSTER_NAME, &[])?;
        layout.write_tls(&[
            ("ca.pem", &ca.certificate),
            ("ca-key.pem", &ca.key),
            ("node.pem", &certificate),
            ("node-key.pem", &key.private),
        ])
    };
    let warnings = found(
        &config,
        arguments,
        StatusChanges {
            term: None,
            documents: vec![invitation.put(&id)],
        },
        &prepare,
    )?;
    fs::remove_file(layout.tls(CREATING))?;
    warnings.iter().for_each(|text| warning(text));
    file.check_host();
    start(&layout, machine)?;
    let flag = if machine.service { " --service" } else { "" };
    out(format!(
        "Within an hour, run this on two more machines:\n  raftgate cluster join {}{flag}",
        ticket.text()
    ));
    Ok(())
}

/// Refuses to create a cluster in the place of a node that has lost its data, because the other
/// members may still be running.
fn check_no_former_node(layout: &Layout, arguments: &CreateArguments) -> anyhow::Result<()> {
    let is_restore = arguments.from.is_some();
    if layout.is_half_created() || layout.is_unused() && (is_restore || layout.earlier.is_none()) {
        return Ok(());
    }
    let clear = layout.steps_to_clear();
    let place = if arguments.machine.service {
        "--service".to_owned()
    } else {
        format!("--dir {}", quoted(&arguments.machine.dir))
    };
    let afresh = if is_restore {
        format!("To restore the backup as a new cluster, repeat this command after:{clear}")
    } else {
        let old = quoted(&layout.config.with_added_extension("old"));
        let file = quoted(&layout.config);
        format!(
            "To start afresh with an empty cluster, repeat this command after:{clear}\n  mv \
             {file} {old}\nTo restore a backup, add --from BACKUP --key-file KEYS."
        )
    };
    bail!(
        "{} describes a node that has lost its data, or a part of it, so nothing was changed.\nTo \
         rejoin its cluster:{clear}\n  raftgate cluster invite --replace ID   # on another node\n  \
         raftgate cluster join INVITATION {place}\n{afresh}",
        layout.config.display()
    )
}

fn join(
    ticket: &InvitationCode,
    host: Option<&str>,
    machine: &MachineArguments,
) -> anyhow::Result<()> {
    let layout = Layout::checked(machine)?;
    if layout.has_node() {
        let used = fs::read_to_string(layout.tls("invitation-id")).unwrap_or_default();
        ensure!(
            used == InvitationCode::identify(&ticket.secret).0,
            "{} already has a node. To join again, first save that node's data, and move it \
             away:{}",
            layout.data.display(),
            layout.steps_to_clear()
        );
        out("this node is already set up");
        return start(&layout, machine);
    }
    if machine.service {
        // A node without data may be waiting to join, and have the ports.
        service::stop();
    }
    on_runtime(enrol::run(&layout, ticket, host, machine))??;
    start(&layout, machine)
}

fn start(layout: &Layout, machine: &MachineArguments) -> anyhow::Result<()> {
    if machine.service {
        return service::start(layout);
    }
    let file = quoted(&layout.config);
    out(format!(
        "Start the node, and then use the command line with its file:\n  raftgate serve --config \
         {file}\n  raftgate --node-config {file} status"
    ));
    Ok(())
}

fn quoted(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}
