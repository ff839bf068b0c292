//! The manual page and the completions for shells, for packages. Both come from the definition of the command line.

use clap::CommandFactory as _;
use clap_complete::Shell;
use clap_mangen::Man;

use super::args::{AFTER_HELP, Cli};

/// The page in roff.
pub fn page() -> Vec<u8> {
    let (man, version) = (Man::new(Cli::command()), env!("CARGO_PKG_VERSION"));
    let mut page = format!(".TH LOADGEN 1 \"\" \"loadgen {version}\" \"User Commands\"\n").into_bytes();
    // The library's section of subcommands would name a page for each, and its last one would run the lines of the tables together.
    for render in [
        Man::render_name_section,
        Man::render_synopsis_section,
        Man::render_description_section,
        Man::render_options_section,
    ] {
        render(&man, &mut page).expect("a vector takes everything");
    }
    let mut rest = String::from(".SH COMMANDS\n");
    for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
        let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
        rest += &format!(".TP\n.B loadgen {name}\n{about}. See loadgen {name} --help.\n");
    }
    rest += ".SH NOTES\n";
    for line in AFTER_HELP.lines() {
        rest += &match line.strip_prefix("  ").and_then(|row| row.split_once("  ")) {
            Some((term, meaning)) => format!(".TP\n.B {term}\n{}\n", meaning.trim()),
            None if line.is_empty() => ".PP\n".to_owned(),
            None => format!("{line}\n"),
        };
    }
    page.extend(rest.replace('-', r"\-").into_bytes());
    page
}

/// The script that completes the command line.
pub fn completions(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "loadgen", &mut script);
    script
}
