//! Reads and writes report files: JSON, HTML and histograms.

use super::{Comparison, Report, page};
use crate::BenchError;
use crate::baseline::TOLERANCE_PERCENT;
use crate::options::BenchArgs;
use crate::stages::STAGES;
use raftyard_terminal::text_file;
use std::io;
use std::path::{Path, PathBuf};

/// Checks before the run that its output files are writable. The files stay empty if the run fails, so that an old
/// report cannot be mistaken for a new report.
pub(crate) fn prepare(args: &BenchArgs) -> Result<(), BenchError> {
    if let Some(directory) = &args.hgrm {
        std::fs::create_dir_all(directory).map_err(failed("--hgrm", directory))?;
        write_histograms(directory, None)?;
        write("--hgrm", &directory.join("latency.hgrm"), "")?;
    }
    if let Some(path) = &args.json {
        write("--json", path, "")?;
    }
    if let Some(path) = &args.html {
        check_distinct(path, args.json.as_slice())?;
        write("--html", path, "")?;
    }
    Ok(())
}

/// Fails if the HTML report would overwrite one of these existing reports.
pub(crate) fn check_distinct(page: &Path, reports: &[PathBuf]) -> Result<(), BenchError> {
    match page.canonicalize() {
        Ok(real) if reports.iter().flat_map(|it| it.canonicalize()).any(|it| it == real) => {
            Err(BenchError::SameFile(page.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Writes the files that the run was asked for.
pub(crate) fn write_all(report: &Report) -> Result<(), BenchError> {
    let args = &report.config.args;
    if let Some(path) = &args.json {
        let json = serde_json::to_string_pretty(report).map_err(io::Error::from).map_err(failed("--json", path))?;
        write("--json", path, &json)?;
    }
    if let Some(path) = &args.html {
        write_page(path, Comparison { runs: std::slice::from_ref(report), tolerance_percent: TOLERANCE_PERCENT })?;
    }
    args.hgrm.as_ref().map_or(Ok(()), |directory| write_histograms(directory, Some(report)))
}

pub(crate) fn write_page(path: &Path, comparison: Comparison<'_>) -> Result<(), BenchError> {
    write("--html", path, &page::render(comparison))
}

/// Reads a report. A report without a label is named after its file.
pub(crate) fn read(path: &Path) -> Result<Report, BenchError> {
    let parse = |text: String| Ok(serde_json::from_str::<Report>(&text)?);
    let mut report =
        text_file::read(path).and_then(parse).map_err(|source| BenchError::Input { path: path.to_owned(), source })?;
    report.config.args.label.get_or_insert_with(|| path.with_extension("").display().to_string());
    // Earlier versions did not write the ratios.
    report.divide_by_baseline();
    Ok(report)
}

/// Writes the histogram files. Without a report, this only removes the files of an earlier run.
fn write_histograms(directory: &Path, report: Option<&Report>) -> Result<(), BenchError> {
    let (writes, reads) =
        report.map(|it| (it.write_latency_us.as_ref(), it.read_latency_us.as_ref())).unwrap_or_default();
    let totals = [("latency", report.map(|it| &it.latency_us)), ("latency-writes", writes), ("latency-reads", reads)];
    let stage = |name| Some(&report?.stages.as_ref()?.get(name)?.latency);
    let stages = STAGES.map(|name| (format!("stage-{name}"), stage(name)));
    for (name, latency) in totals.map(|(name, latency)| (name.to_owned(), latency)).into_iter().chain(stages) {
        let path = directory.join(name + ".hgrm");
        match latency.filter(|latency| latency.count > 0) {
            Some(latency) => write("--hgrm", &path, &latency.hgrm())?,
            // Remove the file from an earlier run, which could be mistaken for this run's.
            None if path.exists() => std::fs::remove_file(&path).map_err(failed("--hgrm", &path))?,
            None => {}
        }
    }
    Ok(())
}

fn write(flag: &'static str, path: &Path, text: &str) -> Result<(), BenchError> {
    std::fs::write(path, text).map_err(failed(flag, path))
}

fn failed(flag: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BenchError {
    move |source| BenchError::Output { flag, path: path.to_owned(), source }
}
