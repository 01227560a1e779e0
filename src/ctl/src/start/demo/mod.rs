//! The `demo` command, which runs three nodes and an echo backend on this machine.
//!
//! The [`nodes`] are child processes of this program, and the [`backend`] runs in this process. The
//! nodes' data is stored in a [`directory`] that is removed on exit, or by the next demo if this
//! one is killed. First, [`proof`] shows that a change sent to any node is served by all three. The
//! demo then runs until the user presses Ctrl-C. It restarts a killed node after five seconds, so
//! that the user can watch the node catch up. With `--traffic`, a [`shop`] provides data for the
//! console. The user can also start a [`surge`].

mod backend;
mod directory;
mod https;
mod nodes;
mod ports;
mod proof;
mod screen;
mod shop;
mod surge;

use std::time::Duration;

use anyhow::Context;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep};

use self::backend::Backend;
use self::nodes::Nodes;
use self::screen::Screen;
use self::shop::Shop;
use self::surge::Surge;
use crate::arguments::DemoArguments;
use crate::output::print::{BAD, DIM, GOOD, STRONG, WARN, styled};
use crate::signals::Signals;

/// The maximum time for the nodes to form a cluster.
const START_DEADLINE: Duration = Duration::from_secs(120);

/// The delay before a killed node is restarted.
const RESTART_AFTER: Duration = Duration::from_secs(5);

/// Runs the demo. Returns false if its check failed.
pub(crate) async fn run(arguments: &DemoArguments) -> anyhow::Result<bool> {
    let screen = Screen::open().context("cannot open standard output")?;
    let mut signals = Signals::install().context("cannot install signal handlers")?;
    let backend = Backend::start()
        .await
        .context("cannot start the echo backend")?;
    let mut nodes = Nodes::prepare(arguments.first_port)
        .await
        .context("cannot prepare the nodes")?;
    let outcome = tokio::select! {
        outcome = show(arguments, &screen, &mut nodes, &backend) => outcome,
        () = signals.wait() => {
            screen.say("\nstopping");
            Ok(true)
        }
    };
    nodes.stop().await;
    outcome
}

async fn show(
    arguments: &DemoArguments,
    screen: &Screen,
    nodes: &mut Nodes,
    backend: &Backend,
) -> anyhow::Result<bool> {
    let started = Instant::now();
    nodes.start_all().await?;
    nodes.wait_for_leader(started + START_DEADLINE).await?;
    screen.say(format!(
        "{} three nodes formed a cluster in {} ms",
        styled(GOOD, "ready:"),
        started.elapsed().as_millis()
    ));
    print_nodes(screen, nodes, backend);
    let another = async || Backend::start().await.context("cannot start a backend");
    let registering = another().await?;
    let passed = proof::run(screen, nodes, [backend, &registering]).await?;
    if arguments.once {
        return Ok(passed);
    }
    let authority = https::add_certificate(nodes)
        .await
        .context("cannot add a certificate")?;
    let shop = match arguments.traffic {
        true => Some(Shop::start(nodes).await.context("cannot start the shop")?),
        false => None,
    };
    let next = another().await?;
    print_hints(screen, nodes, &authority, &next);
    if shop.is_some() {
        print_shop_hints(screen, nodes);
    }
    let surge = Surge::prepare(nodes)
        .await
        .context("cannot prepare the surge")?;
    print_surge_hints(screen, nodes, &surge);
    print_console(screen, nodes, arguments.traffic);
    let changes = OptionFuture::from(shop.as_ref().map(|shop| shop.play(screen)));
    tokio::select! {
        watched = watch(screen, nodes) => watched?,
        Some(never) = changes => match never {},
        never = surge.play(screen) => match never {},
    }
    Ok(passed)
}

fn print_nodes(screen: &Screen, nodes: &Nodes, backend: &Backend) {
    for node in nodes.iter() {
        let urls = format!("proxy http://{}  admin http://{}", node.proxy, node.admin);
        screen.say(format!(
            "  {}  {urls}  {}",
            styled(STRONG, format!("node {}", node.id)),
            styled(DIM, format!("pid {}", node.pid()))
        ));
    }
    screen.say(format!(
        "  {}  http://{}",
        styled(STRONG, "backend"),
        backend.address
    ));
}

/// Returns the name that the program was invoked with, because it may not be on `PATH`.
fn program() -> String {
    std::env::args()
        .next()
        .unwrap_or_else(|| "raftgate".to_owned())
}

fn print_hints(screen: &Screen, nodes: &Nodes, authority: &std::path::Path, next: &Backend) {
    let program = program();
    let [first, second, third] = [nodes.node(0), nodes.node(1), nodes.node(2)];
    screen.say(format!("\n{}", styled(STRONG, "Try, in another terminal:")));
    let hints = [
        (
            "send one change to node 2 ...",
            format!(
                "{program} route set hello --server {} --path /hello --to echo --wait",
                second.admin
            ),
        ),
        (
            "... and all nodes serve it",
            format!("curl -i http://{}/hello", third.proxy),
        ),
        (
            "... also over HTTPS, and with `--http3` over HTTP/3 if your curl has that",
            format!(
                "curl -i --cacert {} https://localhost:{}/hello",
                authority.display(),
                first.https.port()
            ),
        ),
        (
            "replace the backend without losing a request",
            format!(
                "{program} deploy echo --to {} --server {}",
                next.address, first.admin
            ),
        ),
        (
            "see which rule handles a request and why the others do not match",
            format!(
                "{program} explain http://any.host/hello --server {}",
                first.admin
            ),
        ),
        (
            "show the leader and the revision that each node serves",
            format!(
                "{program} cluster status --server {},{},{}",
                first.admin, second.admin, third.admin
            ),
        ),
        (
            "kill a node; the others keep serving, and the killed node restarts after 5 s",
            format!("kill -9 {}", first.pid()),
        ),
    ];
    for (description, command) in hints {
        screen.say(format!(
            "  {}\n    {command}",
            styled(DIM, format!("# {description}"))
        ));
    }
    screen.say(format!(
        "\n  data and logs: {}\n  {} stops everything and removes the data and logs",
        nodes.dir().display(),
        styled(STRONG, "Ctrl-C")
    ));
}

fn print_shop_hints(screen: &Screen, nodes: &Nodes) {
    let (proxy, stream) = (nodes.node(0).proxy, nodes.node(0).stream);
    screen.say(format!("\n{}", styled(STRONG, "The shop:")));
    for (command, description) in [
        (format!("-H host:www.example.com {proxy}"), "a file"),
        (
            format!("-H host:eu.cdn.example.com {proxy}"),
            "the cache; repeat it",
        ),
        (
            format!("-H host:api.example.com {proxy}/search"),
            "a script refuses",
        ),
        (stream.to_string(), "a TCP route"),
    ] {
        screen.say(format!(
            "  curl -i {command}  {}",
            styled(DIM, format!("# {description}"))
        ));
    }
    let (program, admin) = (program(), nodes.node(0).admin);
    screen.say(format!("\n{}", styled(STRONG, "Changes to try:")));
    for (file, description) in [
        (
            "good.yaml",
            "adds a timeout to the catalog, and is promoted after 30 s",
        ),
        (
            "bad.yaml",
            "moves the catalog to a failing backend, and is aborted",
        ),
    ] {
        screen.say(format!(
            "  {}\n    {program} apply -f {} --trial=30s --server {admin}",
            styled(DIM, format!("# {description}")),
            nodes.dir().join(file).display(),
        ));
    }
}

fn print_surge_hints(screen: &Screen, nodes: &Nodes, surge: &Surge) {
    screen.say(format!("\n{}", styled(STRONG, "An overload:")));
    let apply = format!(
        "{} apply -f {} --wait --server {}",
        program(),
        surge.file.display(),
        nodes.node(0).admin
    );
    for (description, command) in [
        (
            "send a backend three times its capacity; the result appears here",
            format!("curl http://{}/surge", surge.button.address),
        ),
        ("state its capacity, and then start the surge again", apply),
    ] {
        screen.say(format!(
            "  {}\n    {command}",
            styled(DIM, format!("# {description}"))
        ));
    }
}

fn print_console(screen: &Screen, nodes: &Nodes, has_traffic: bool) {
    let hint = match has_traffic {
        true => "an endpoint is down, and soon a change will make a route fail",
        false => "`demo --traffic` fills it with services and load",
    };
    screen.say(format!(
        "\n{} http://{}/  {}",
        styled(STRONG, "console:"),
        nodes.node(1).admin,
        styled(DIM, format!("({hint})"))
    ));
}

/// Restarts nodes that exit. Returns only on an error.
async fn watch(screen: &Screen, nodes: &mut Nodes) -> anyhow::Result<()> {
    loop {
        let (index, status) = nodes.wait_for_death().await?;
        let id = nodes.node(index).id;
        screen.say(format!(
            "\n{} node {id} exited ({status}) and will restart in 5 s; the others keep serving",
            styled(WARN, "down:")
        ));
        sleep(RESTART_AFTER).await;
        let started = Instant::now();
        nodes.start(index).await?;
        match nodes
            .wait_until_caught_up(index, started + START_DEADLINE)
            .await
        {
            Ok(revision) => {
                let elapsed_ms = started.elapsed().as_millis();
                let pid = nodes.node(index).pid();
                let up = styled(GOOD, "up:");
                screen.say(format!(
                    "{up} node {id} serves revision {revision} again, {elapsed_ms} ms after \
                     restarting (pid {pid})"
                ));
            }
            Err(error) => screen.say(format!(
                "{} node {id} did not catch up: {error:#}",
                styled(BAD, "failed:")
            )),
        }
    }
}
