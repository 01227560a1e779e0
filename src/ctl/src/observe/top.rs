//! The `top` command, which shows the busiest routes or callers.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use raftgate_api::{Figures, Traffic};
use tokio::time::sleep;

use super::callers::print_callers;
use super::{FIGURE_HEADINGS, figure_cells, warn_missing, with_parameters};
use crate::arguments::{Output, TopArguments, TopKind};
use crate::client::Client;
use crate::output::print::{print_or_parse, table};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Runs `top`. On a terminal, it refreshes until it is interrupted.
pub(crate) async fn run(client: &Client, arguments: TopArguments) -> anyhow::Result<()> {
    let by = match arguments.by {
        TopKind::Route => None,
        TopKind::Consumer => Some("consumer"),
        TopKind::Address => Some("address"),
    };
    let path = with_parameters(
        if by.is_some() {
            "/v1/callers"
        } else {
            "/v1/traffic"
        },
        &[
            ("by", by.map(str::to_owned)),
            ("route", arguments.filter.route),
            ("service", arguments.filter.service),
            ("node", arguments.node.map(|id| id.to_string())),
            ("top", Some(arguments.limit.to_string())),
            ("order", arguments.errors.then(|| "errors".to_owned())),
        ],
    );
    let refreshes =
        !arguments.once && arguments.output == Output::Table && io::stdout().is_terminal();
    loop {
        let response = client.get(&path).await?;
        if refreshes {
            io::Write::write_all(&mut io::stdout(), CLEAR_SCREEN.as_bytes())?;
        }
        if let Some(by) = by {
            if let Some(callers) = print_or_parse(response, arguments.output)? {
                print_callers(&by.to_uppercase(), &callers);
            }
        } else if let Some(traffic) = print_or_parse(response, arguments.output)? {
            print_traffic(&traffic);
        }
        if !refreshes {
            return Ok(());
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

fn print_traffic(traffic: &Traffic) {
    let row = |name: &str, matched: &str, figures: &Figures| {
        let own = [name.to_owned(), matched.to_owned()];
        [&own[..], &figure_cells(Some(figures))].concat()
    };
    let mut rows = vec![row("(total)", "", &traffic.recent)];
    let routes = traffic.routes.iter();
    rows.extend(routes.map(|route| match route.rules {
        ..=1 => row(&route.name, &route.r#match, &route.recent),
        rules => row(&route.name, &format!("({rules} rules)"), &route.recent),
    }));
    table(&[&["ROUTE", "MATCH"][..], &FIGURE_HEADINGS].concat(), &rows);
    warn_missing(&traffic.missing);
}
