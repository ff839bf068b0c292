//! The sizes of payloads.

use std::sync::Arc;

use super::RunError;
use crate::{payload, plan::Size, random::Random};

/// The sizes of one producer's payloads, in order.
#[derive(Clone, Debug)]
pub(super) enum Sizes {
    Fixed(usize),
    Uniform { min: usize, max: usize },
    Listed { sizes: Arc<[usize]>, next: usize },
}

impl Sizes {
    /// Reads the sizes from their file, if there is one.
    pub(super) fn new(size: &Size) -> Result<Self, RunError> {
        match size {
            Size::Fixed(bytes) => Ok(Self::Fixed(*bytes)),
            Size::Uniform { min, max } if min <= max => Ok(Self::Uniform { min: *min, max: *max }),
            Size::Uniform { min, max } => Err(RunError::Unsupported(format!(
                "the size range {min}-{max} runs backwards: put the smaller size first"
            ))),
            Size::File(path) => {
                let refuse = |why: String| RunError::Unsupported(format!("{}: {why}", path.display()));
                let text = std::fs::read_to_string(path)
                    .map_err(|error| refuse(format!("{error}: name a file that has one size in bytes per line")))?;
                let sizes = parse(&text).map_err(refuse)?;
                Ok(Self::Listed { sizes: sizes.into(), next: 0 })
            }
        }
    }

    /// The next size.
    pub(super) fn next(&mut self, random: &mut Random) -> usize {
        match self {
            Self::Fixed(bytes) => *bytes,
            Self::Uniform { min, max } => *min + random.below(*max - *min + 1),
            Self::Listed { sizes, next } => {
                let bytes = sizes[*next];
                *next = (*next + 1) % sizes.len();
                bytes
            }
        }
    }
}

fn parse(text: &str) -> Result<Vec<usize>, String> {
    let (least, most) = (payload::BYTES_MIN, payload::BYTES_MAX);
    let lines = text.trim_start_matches('\u{feff}').lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let sizes: Vec<usize> = lines
        .map(|(number, line)| match line.trim().parse() {
            Ok(bytes) if (least..=most).contains(&bytes) => Ok(bytes),
            _ => Err(format!("line {} is {line:?}, but must be a size from {least} to {most} bytes", number + 1)),
        })
        .collect::<Result<_, _>>()?;
    if sizes.is_empty() { Err("the file has no sizes: write one per line".into()) } else { Ok(sizes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_of_a_file_repeat() {
        let mut sizes = Sizes::Listed { sizes: parse("100\n\n 200 \n").unwrap().into(), next: 0 };
        let mut random = Random::new(1, 0);
        assert_eq!([(); 3].map(|()| sizes.next(&mut random)), [100, 200, 100]);
    }

    #[test]
    fn an_error_names_the_invalid_line() {
        assert!(parse("100\nx\n").unwrap_err().contains("line 2"));
        assert!(parse("1\n").unwrap_err().contains("line 1"));
        assert!(parse("\n").is_err());
    }

    #[test]
    fn uniform_sizes_include_both_ends() {
        let (mut sizes, mut random) = (Sizes::Uniform { min: 100, max: 103 }, Random::new(1, 0));
        let drawn: std::collections::BTreeSet<_> = (0..1_000).map(|_| sizes.next(&mut random)).collect();
        assert_eq!(drawn.into_iter().collect::<Vec<_>>(), [100, 101, 102, 103]);
    }
}
