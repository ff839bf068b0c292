//! Completions for shells.

use clap_complete::aot;

/// A shell that there are completions for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "the names say it, and clap would print the comments")]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl Shell {
    /// The script that completes this tree of commands.
    #[must_use]
    pub fn completions(self, mut tree: clap::Command) -> String {
        let shell = match self {
            Self::Bash => aot::Shell::Bash,
            Self::Zsh => aot::Shell::Zsh,
            Self::Fish => aot::Shell::Fish,
        };
        let (name, mut script) = (tree.get_name().to_owned(), Vec::new());
        aot::generate(shell, &mut tree, name, &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}
