//! Prints a paginated list while holding only one page in memory.
//!
//! JSON output is a single document, `{"items": [...]}`. YAML output has one document per item, so
//! that it can also be read back one item at a time. In a table, the columns may widen on later
//! pages.

use itertools::Itertools as _;
use raftgate_api::Resource;
use raftgate_model::parallel::in_parts;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::arguments::Output;
use crate::client::CallError;
use crate::output::print::{columns, write};

/// A printer for a paginated list.
pub(crate) struct Pages<'a> {
    output: Output,
    headings: Vec<&'a str>,
    widths: Vec<usize>,
    has_begun: bool,
    /// The last JSON item, buffered until it is known whether a comma follows.
    pending: Option<String>,
}

impl<'a> Pages<'a> {
    /// Creates a printer without printing anything.
    pub(crate) fn new(output: Output, headings: &[&'a str]) -> Pages<'a> {
        Pages {
            output,
            headings: headings.to_vec(),
            widths: vec![0; headings.len()],
            has_begun: false,
            pending: None,
        }
    }

    /// Prints the next items. JSON and YAML output includes their unknown fields.
    pub(crate) fn page(
        &mut self,
        items: &[Box<RawValue>],
        row: impl Fn(&Resource) -> Vec<String> + Sync,
    ) -> anyhow::Result<()> {
        Ok(write(&self.lines(items, row)?)?)
    }

    /// Prints the end of the list.
    pub(crate) fn end(mut self) -> anyhow::Result<()> {
        Ok(write(&self.last_lines())?)
    }

    fn lines(
        &mut self,
        items: &[Box<RawValue>],
        row: impl Fn(&Resource) -> Vec<String> + Sync,
    ) -> anyhow::Result<Vec<String>> {
        let is_first = !self.has_begun && !items.is_empty();
        self.has_begun |= is_first;
        let mut lines = Vec::with_capacity(items.len());
        match self.output {
            Output::Table => {
                let rows = converted(items, |item| Ok(row(&item)))?;
                return Ok(columns(
                    &mut self.widths,
                    is_first.then_some(&self.headings[..]),
                    &rows,
                ));
            }
            Output::Json => {
                lines.extend(is_first.then(|| "{\n  \"items\": [".to_owned()));
                // JSON strings cannot contain raw newlines, so indenting every line is safe.
                let indented = |item: Value| {
                    Ok(format!(
                        "    {}",
                        serde_json::to_string_pretty(&item)?.replace('\n', "\n    ")
                    ))
                };
                for text in converted(items, indented)? {
                    lines.extend(self.pending.replace(text).map(|before| before + ","));
                }
            }
            Output::Yaml => {
                lines = converted(items, |item: Value| {
                    let text = serde_norway::to_string(&item)?;
                    Ok(format!("---\n{}", text.strip_suffix('\n').unwrap_or(&text)))
                })?;
            }
        }
        Ok(lines)
    }

    fn last_lines(&mut self) -> Vec<String> {
        match (self.output, self.has_begun) {
            (Output::Table, false) => columns(&mut self.widths, Some(&self.headings), &[]),
            (Output::Json, true) => self
                .pending
                .take()
                .into_iter()
                .chain(["  ]\n}".to_owned()])
                .collect(),
            (Output::Json, false) => vec!["{\n  \"items\": []\n}".to_owned()],
            (Output::Yaml, false) => vec!["items: []".to_owned()],
            (Output::Table | Output::Yaml, true) => Vec::new(),
        }
    }
}

/// Parses and converts the items on all cores.
fn converted<T: DeserializeOwned, R: Send>(
    items: &[Box<RawValue>],
    convert: impl Fn(T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    let parts = in_parts(items, |part| {
        let parsed = part
            .iter()
            .map(|item| serde_json::from_str(item.get()).map_err(CallError::from));
        parsed
            .map(|item| convert(item?))
            .collect::<anyhow::Result<Vec<_>>>()
    });
    parts.into_iter().flatten_ok().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::input::documents::Kept;

    fn printed(output: Output, pages: &[&[Value]]) -> String {
        let mut printing = Pages::new(output, &["NAME"]);
        let row = |item: &Resource| vec![item.name.clone()];
        let mut lines: Vec<String> = pages
            .iter()
            .flat_map(|page| {
                printing
                    .lines(
                        &Vec::from_iter(
                            page.iter()
                                .map(|item| serde_json::value::to_raw_value(item).unwrap()),
                        ),
                        row,
                    )
                    .unwrap()
            })
            .collect();
        lines.extend(printing.last_lines());
        anstream::adapter::strip_str(&lines.join("\n")).to_string()
    }

    #[test]
    fn paged_output_equals_unpaged_output() {
        let item = |name: &str| json!({"name": name, "spec": {"text": "one\ntwo", "list": [1, {"a": []}], "none": {}}});
        let a = item("a");
        let b = item("longer");
        let c = item("c");
        for pages in [
            vec![],
            vec![&[][..]],
            vec![&[a.clone()][..]],
            vec![&[a.clone(), b.clone()][..], &[][..], &[c.clone()][..]],
            vec![&[][..], &[a][..], &[b, c][..]],
        ] {
            let whole = json!({"items": pages.concat()});
            assert_eq!(
                printed(Output::Json, &pages),
                serde_json::to_string_pretty(&whole).unwrap()
            );
            let documents: Vec<String> = pages
                .concat()
                .iter()
                .map(|item| format!("---\n{}", serde_norway::to_string(item).unwrap()))
                .collect();
            let documents = if documents.is_empty() {
                "items: []".to_owned()
            } else {
                documents.concat()
            };
            assert_eq!(printed(Output::Yaml, &pages), documents.trim_end());
            let names = pages
                .concat()
                .iter()
                .map(|item| format!("\n{}", item["name"].as_str().unwrap()))
                .collect::<String>();
            assert_eq!(printed(Output::Table, &pages), format!("NAME{names}"));
        }
    }
    #[test]
    #[ignore = "slow: .ci/long runs it"]
    fn yaml_of_any_length_can_be_applied() {
        // As a single document, this output would exceed the document size limit.
        let pad = format!("a: [{{ #{}\n", "x".repeat(72)).repeat(7_000);
        let item = |n: usize| {
            json!({"kind": "Route", "name": format!("r{n}"), "revision": n,
            "spec": {"pad": pad, "none": []}})
        };
        let items: Vec<Value> = (0..30).map(item).collect();
        let text = printed(Output::Yaml, &[&items[..20], &items[20..]]) + "\n";
        assert!(text.len() > 16 * 1024 * 1024, "{} bytes", text.len());
        let read = Kept::of_text("f.yaml", &text).unwrap().values();
        let same = |(read, item): (&Value, &Value)| {
            read["name"] == item["name"] && read["spec"] == item["spec"]
        };
        assert!(read.len() == items.len() && read.iter().zip(&items).all(same));
    }
}
