//! The `check` command for resource files. Files are read in the same way as for `apply`, and the
//! caller supplies the validation function that nodes use.

use std::path::PathBuf;

use anyhow::bail;
use itertools::Itertools as _;
use raftgate_model::spec::FieldError;
use serde_json::Value;

use crate::arguments::{CheckArguments, GatewayArgument};
use crate::input::documents::{ItemReceiver as _, read_files};
use crate::input::reading::Reading;
use crate::output::print::{check_strict, out, warning};

/// Passes all resources in `paths` to a single `validate` call, which returns warnings or errors.
///
/// # Errors
///
/// Returns an error if a file cannot be read or a node would reject its resources.
pub fn check_resources(
    paths: &[PathBuf],
    arguments: &CheckArguments,
    validate: impl FnOnce(&mut dyn Iterator<Item = Value>) -> Result<Vec<String>, Vec<FieldError>>,
) -> anyhow::Result<()> {
    let count = validate_files(
        paths,
        arguments.gateways.clone(),
        arguments.strict,
        validate,
    )?;
    let names = paths.iter().map(|path| path.display()).join(", ");
    let noun = if count == 1 { "resource" } else { "resources" };
    out(format!("{names}: {} valid {noun}", count));
    Ok(())
}

/// Prints the warnings of `validate`, or fails with its errors. Returns the number of resources.
pub(crate) fn validate_files(
    paths: &[PathBuf],
    gateways: Vec<GatewayArgument>,
    is_strict: bool,
    validate: impl FnOnce(&mut dyn Iterator<Item = Value>) -> Result<Vec<String>, Vec<FieldError>>,
) -> anyhow::Result<usize> {
    let own_paths = paths.to_vec();
    let mut reading = Reading::by(move |batches| {
        batches.with_files(|files| {
            files.select_gateways(gateways);
            files.convert_objects();
        });
        read_files(&own_paths, batches)
    });
    let mut items = Vec::new();
    let result =
        std::iter::from_fn(|| reading.next_blocking().transpose()).process_results(|batches| {
            validate(&mut batches.flatten().map(|mut item| {
                let value = item.take_value();
                items.push(item);
                value
            }))
        })?;
    let files = reading.files();
    let files = files.lock();
    files.warnings().for_each(|text| warning(&text));
    match result {
        Ok(warnings) => {
            warnings
                .iter()
                .for_each(|text| warning(&files.locate_warning(text, &items)));
            check_strict(is_strict, files.warnings().count() + warnings.len())?;
        }
        Err(errors) => {
            bail!(
                errors
                    .iter()
                    .map(|error| match error.path.as_str() {
                        "" => files.locate_warning(&error.message, &items),
                        path => format!("{}: {}", files.locate(path, &items), error.message),
                    })
                    .join("\n  ")
            )
        }
    }
    Ok(items.len())
}

/// Prints the warnings about a node's configuration.
///
/// # Errors
///
/// Returns an error if `is_strict` is set and there are warnings.
pub fn report_warnings(warnings: &[String], is_strict: bool) -> anyhow::Result<()> {
    warnings.iter().for_each(|text| warning(text));
    check_strict(is_strict, warnings.len())
}
