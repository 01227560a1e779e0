//! The `usage` command.

use anyhow::ensure;
use clap::{Args, Subcommand, ValueEnum};
use itertools::Itertools as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use raftgate_api::{PeriodUsage, UsagePage, UsageReset, UsageResetResult};
use reqwest::Method;
use serde_json::json;

use crate::client::Client;
use crate::observe::printable;
use crate::output::print::{out, table};

const HEADINGS: [&str; 6] = ["POLICY", "CALLER", "PERIOD", "USED", "ESTIMATED", "LIMIT"];

/// The arguments of `usage`.
#[derive(Debug, Args)]
pub struct UsageArguments {
    #[command(subcommand)]
    action: Option<Action>,
    /// Only this consumer, or this value of the quota's claim
    #[arg(global = true)]
    consumer: Option<String>,
    /// Only the quota of this policy
    #[arg(long, global = true)]
    policy: Option<String>,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set the usage of the current period to zero
    Reset {
        /// Remove the earlier periods too
        #[arg(long)]
        history: bool,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Table,
    Json,
    Csv,
}

pub(crate) async fn run(client: &Client, arguments: UsageArguments) -> anyhow::Result<()> {
    let UsageArguments {
        action,
        consumer: caller,
        policy,
        output,
    } = arguments;
    let named = [("caller", &caller), ("policy", &policy)];
    let subject = named
        .iter()
        .filter_map(|(kind, name)| Some(format!(" for {kind} {:?}", name.as_ref()?)))
        .join(" and");
    let nothing = format!("no usage is stored{subject}; nodes report it within 10 s");
    if let Some(Action::Reset { history }) = action {
        ensure!(!subject.is_empty(), "name a consumer, a --policy, or both");
        let UsageResetResult { count } = client
            .change(
                Method::POST,
                "/v1/usage/resets",
                &UsageReset {
                    caller,
                    policy,
                    history,
                },
            )
            .await?;
        ensure!(count > 0, nothing);
        out(format!("totals reset: {count},{subject}"));
        return Ok(());
    }
    let mut items = Vec::new();
    let mut after = Some(String::new());
    while after.is_some() {
        let parameters = [("caller", &caller), ("policy", &policy), ("after", &after)];
        let query = parameters
            .iter()
            .filter_map(|(name, value)| {
                Some(format!(
                    "{name}={}",
                    utf8_percent_encode(value.as_ref()?, NON_ALPHANUMERIC)
                ))
            })
            .join("&");
        let page: UsagePage = client.get(&format!("/v1/usage?{query}")).await?;
        items.extend(page.items);
        after = page.next;
    }
    match output {
        Format::Json => out(format!("{:#}", json!({"items": items}))),
        Format::Table if items.is_empty() => out(nothing),
        Format::Table => table(&HEADINGS, &items.iter().map(cells).collect_vec()),
        Format::Csv => {
            out(HEADINGS.join(",").to_lowercase());
            items
                .iter()
                .for_each(|item| out(cells(item).into_iter().map(csv_cell).join(",")));
        }
    }
    Ok(())
}

fn cells(item: &PeriodUsage) -> Vec<String> {
    let numbers =
        [Some(item.used), Some(item.estimated), item.limit].map(|number| number.iter().join(""));
    let period = [&item.period]
        .into_iter()
        .chain(&item.former_unit)
        .join(" in ");
    [&item.policy, &item.caller, &period]
        .map(|text| printable(text))
        .into_iter()
        .chain(numbers)
        .collect()
}

/// Quotes a cell, and keeps a spreadsheet from running it as a formula, also if it splits at semicolons.
fn csv_cell(text: String) -> String {
    let defused = |part: &str| {
        if part
            .trim_start_matches([' ', '"'])
            .starts_with(['=', '+', '-', '@'])
        {
            format!("'{part}")
        } else {
            part.to_owned()
        }
    };
    let text = text.split(';').map(defused).join(";");
    if text.contains([',', '"', ';']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_cell_is_never_a_formula() {
        for (text, cell) in [
            ("a@b", "a@b"),
            ("=1+1", "'=1+1"),
            (" @a", "' @a"),
            ("a;-1", "\"a;'-1\""),
            ("a\",=1", "\"a\"\",=1\""),
        ] {
            assert_eq!(super::csv_cell(text.to_owned()), cell);
        }
    }
}
