//! `loadgen sla`: runs the scenarios of SLA files and checks their limits.

use std::path::{Path, PathBuf};

use super::{
    caveats,
    error::CliError,
    measure::{Watch, measure},
    settings::Settings,
    table, unused,
    words::AllowedFailures,
};
use crate::Plan;

/// A validated SLA file.
struct Sla {
    path: PathBuf,
    plan: Plan,
    settings: Settings,
}

/// Runs the scenario of each file, with `flags` overriding it and its limits relaxed by `limits_factor`, and prints the
/// result. Returns whether all of them passed. An interruption ends this with the results so far.
///
/// # Errors
///
/// [`CliError`]. Every file is validated before the first one runs.
pub fn sla(files: &[PathBuf], flags: &Settings, limits_factor: f64, watch: &Watch) -> Result<bool, CliError> {
    let slas: Vec<_> = files.iter().map(|path| Sla::read(path, flags)).collect::<Result<_, _>>()?;
    let (mut failed, mut ran) = (Vec::new(), 0);
    for sla in &slas {
        println!("== {}", sla.path.display());
        let (mut report, _) = measure(&sla.plan, watch)?;
        report.unused = unused::of(&sla.settings, &sla.plan);
        ran += 1;
        // An SLA never allows lost, duplicated, reordered or corrupted messages.
        let limits = sla.settings.limits.clone().relaxed(limits_factor);
        let verdict = limits.verdict(&AllowedFailures::default(), &report);
        println!("{}{verdict}\n{}", table::table(&report), caveats::lines(&report.caveats));
        if !verdict.passed() {
            failed.push(sla.path.display().to_string());
        }
        if watch.interrupt.signal().is_some() {
            break;
        }
    }
    match failed.as_slice() {
        [] => println!("PASS: {ran} of {}", files.len()),
        _ => println!("FAIL: {} of {}: {}", failed.len(), files.len(), failed.join(", ")),
    }
    Ok(failed.is_empty())
}

impl Sla {
    fn read(path: &Path, flags: &Settings) -> Result<Self, CliError> {
        let invalid = |why: &str| CliError::Content { path: path.to_owned(), why: why.into() };
        let file = Settings::read(path)?;
        if file.limits.is_empty() {
            return Err(invalid("the file has no limits: add some under [limits], such as p99 = \"5ms\""));
        }
        let settings = flags.clone().over(file);
        if settings.allow.is_some() {
            return Err(invalid(
                "`allow` (--allow) is not possible with an SLA: only limits.errors can tolerate failures",
            ));
        }
        let plan = settings.plan().map_err(|error| invalid(&error.to_string()))?;
        Ok(Self { path: path.to_owned(), plan, settings })
    }
}
