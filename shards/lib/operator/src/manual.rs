//! One manual page for a whole tree of commands.

use clap::{Arg, Command, builder::StyledStr};
use roff::{Inline, Roff, bold, italic, roman};

use crate::SHARED_HEADING;

/// A section that does not come from the commands.
#[derive(Clone, Copy, Debug)]
pub struct Section<'a> {
    /// Its heading, in capitals.
    pub title: &'a str,
    /// Its first paragraphs.
    pub text: &'a str,
    /// Terms with their meanings.
    pub items: &'a [(&'a str, &'a str)],
}

/// The page in roff. The `sections` follow those about the commands.
#[must_use]
pub fn page(tree: Command, version: &str, description: &str, sections: &[Section<'_>]) -> String {
    let mut tree = tree.disable_help_subcommand(true);
    tree.build();
    let name = tree.get_name();
    let mut page = Roff::new();
    page.control("TH", [&name.to_uppercase(), "1", "\"\"", &format!("{name} {version}"), "User Commands"]);
    // The names of settings must be neither hyphenated nor stretched.
    page.control("nh", []).control("ad", ["l"]);
    page.control("SH", ["NAME"]).text([roman(format!("{name} - {}", text(tree.get_about())))]);
    page.control("SH", ["SYNOPSIS"]).text([bold(name), roman(" [OPTIONS]")]).control("br", []);
    page.text([bold(name), roman(" COMMAND [ARGUMENTS]")]);
    page.control("SH", ["DESCRIPTION"]);
    paragraphs(&mut page, description);
    page.control("SH", ["OPTIONS"]);
    tree.get_arguments().for_each(|argument| describe(&mut page, argument));

    page.control("SH", ["COMMANDS"]);
    tree.get_subcommands().for_each(|command| command_section(&mut page, command));
    page.control("SH", [SHARED_HEADING.to_uppercase().as_str()]);
    paragraphs(&mut page, "Every command that calls a broker takes these. It reads none of the broker's settings.");
    let shared = tree.get_subcommands().take(1).flat_map(Command::get_arguments).filter(|argument| is_shared(argument));
    shared.for_each(|argument| describe(&mut page, argument));

    for section in sections {
        page.control("SH", [section.title]);
        paragraphs(&mut page, section.text);
        for (term, meaning) in section.items {
            page.control("TP", []).text([bold(*term)]).text([roman(*meaning)]);
        }
    }
    page.render()
}

fn is_shared(argument: &Arg) -> bool {
    argument.get_help_heading() == Some(SHARED_HEADING)
}

fn text(text: Option<&StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

fn paragraphs(page: &mut Roff, text: &str) {
    for paragraph in text.split("\n\n").filter(|paragraph| !paragraph.is_empty()) {
        page.control("PP", []).text([roman(paragraph)]);
    }
}

/// Adds a command with its own arguments, and then its subcommands.
fn command_section(page: &mut Roff, command: &Command) {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    page.control("SS", [name]);
    if !command.has_subcommands() {
        let usage = command.clone().render_usage().to_string();
        page.text([bold(usage.trim_start_matches("Usage: "))]);
    }
    paragraphs(page, &text(command.get_long_about().or(command.get_about())));
    let own = command.get_arguments().filter(|argument| !is_shared(argument) && argument.get_id() != "help");
    own.filter(|argument| !argument.is_hide_set()).for_each(|argument| describe(page, argument));
    command.get_subcommands().for_each(|command| command_section(page, command));
}

fn describe(page: &mut Roff, argument: &Arg) {
    let mut meaning = text(argument.get_long_help().or(argument.get_help()));
    let short = argument.get_short().map(|short| format!("-{short}"));
    let flags: Vec<_> = short.into_iter().chain(argument.get_long().map(|long| format!("--{long}"))).collect();
    let mut term: Vec<Inline> = flags.iter().map(bold).flat_map(|flag| [roman(", "), flag]).skip(1).collect();
    if argument.get_num_args().is_some_and(|count| count.takes_values()) {
        let value = argument.get_value_names().and_then(<[_]>::first).map_or("VALUE", |name| name.as_str());
        term.extend((!term.is_empty()).then(|| roman(" ")));
        term.push(italic(value));
        let values: Vec<_> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !values.is_empty() {
            meaning += &format!(" [one of: {}]", values.join(", "));
        }
        if let Some(default) = argument.get_default_values().first() {
            meaning += &format!(" [default: {}]", default.to_string_lossy());
        }
    }
    page.control("TP", []).text(term).text([roman(meaning.replace("\n\n", " "))]);
}
