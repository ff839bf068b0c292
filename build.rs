//! Passes the commit to the broker and the load generator, as `QUEEN_COMMIT`. Without git, or outside of a checkout, it
//! is not set, unless the build's own environment has it.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=QUEEN_COMMIT");
    if env::var_os("QUEEN_COMMIT").is_some() {
        return;
    }
    let Some(commit) = commit() else { return };
    println!("cargo::rustc-env=QUEEN_COMMIT={commit}");
    // HEAD changes when another branch is checked out, its log with every commit. A build for tests keeps the commit at
    // which its sources last changed, or every commit would rebuild all tests.
    let heads = if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() { &[][..] } else { &["HEAD", "logs/HEAD"] };
    let heads = heads.iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    for path in heads.chain(SOURCES.map(str::to_owned)).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
}

/// The directories of a package whose changes make its commit `-dirty`.
const SOURCES: [&str; 2] = ["src", "shards"];

fn commit() -> Option<String> {
    // An archive may have been unpacked inside of another project's checkout.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let changed = !git(&[&["status", "--porcelain", "--"][..], &SOURCES].concat())?.is_empty();
    Some(if changed { format!("{commit}-dirty") } else { commit })
}

/// The output of git without the final newline; `None` if git fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}
