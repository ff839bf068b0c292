//! Patterns of topics: `*` stands for one or more characters except `/`, and `**` for any. Neither takes an `@`.

use std::sync::Arc;

use slab::Slab;

/// Whether a topic is a pattern.
#[must_use]
pub fn is_pattern(topic: &str) -> bool {
    topic.contains('*')
}

/// Whether a topic matches a pattern.
///
/// Every star takes as little as possible at first. When the rest does not match, the last one takes more. An earlier one
/// never has to, except that a `*` ends at a slash, and then the last `**` before it takes more.
#[must_use]
pub fn matches(pattern: &str, topic: &str) -> bool {
    let (pattern, topic) = (pattern.as_bytes(), topic.as_bytes());
    let (mut at, mut taken) = (0, 0);
    // The last star of each kind: where the pattern goes on, and where what the star takes ends.
    let (mut one, mut any) = (None, None);
    while (at, taken) != (pattern.len(), topic.len()) {
        let next = topic.get(taken).copied();
        if pattern[at..].starts_with(b"**") {
            at += 2;
            (one, any) = (None, Some((at, taken)));
        } else if pattern.get(at) == Some(&b'*') && is_one(next) {
            (at, taken) = (at + 1, taken + 1);
            one = Some((at, taken));
        } else if next.is_some() && pattern.get(at).copied() == next && next != Some(b'*') {
            (at, taken) = (at + 1, taken + 1);
        } else if let Some((after, end)) = one.filter(|(_, end)| is_one(topic.get(*end).copied())) {
            (at, taken) = (after, end + 1);
            one = Some((at, taken));
        } else if let Some((after, end)) = any.filter(|(_, end)| is_any(topic.get(*end).copied())) {
            (at, taken) = (after, end + 1);
            (one, any) = (None, Some((at, taken)));
        } else {
            return false;
        }
    }
    true
}

/// Whether a `*` takes this byte.
fn is_one(byte: Option<u8>) -> bool {
    is_any(byte) && byte != Some(b'/')
}

/// Whether a `**` takes this byte.
fn is_any(byte: Option<u8>) -> bool {
    byte.is_some_and(|byte| byte != b'@')
}

/// A set of patterns as a trie. A topic is read once, along all branches that fit it so far, so the patterns that it does
/// not match cost next to nothing.
#[derive(Debug)]
pub(crate) struct Patterns {
    nodes: Slab<Node>,
}

#[derive(Debug)]
struct Node {
    /// What leads here from its parent.
    token: Token,
    /// The first of its children, and the next child of its parent. [`ROOT`] stands for none.
    child: u32,
    sibling: u32,
    /// The patterns that end here. They differ in how often they repeat a `**`.
    patterns: Box<[Arc<str>]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Byte(u8),
    /// `*`
    One,
    /// `**`
    Any,
}

const ROOT: u32 = 0;

/// The most memory that a byte of a pattern takes in [`Patterns`].
pub(crate) const NODE_BYTES: usize = size_of::<Node>();

/// The tokens of a pattern. Several `**` in a row mean the same as one.
fn tokens(pattern: &str) -> Vec<Token> {
    let mut bytes = pattern.bytes().peekable();
    let all = std::iter::from_fn(move || match bytes.next()? {
        b'*' if bytes.next_if_eq(&b'*').is_some() => Some(Token::Any),
        b'*' => Some(Token::One),
        byte => Some(Token::Byte(byte)),
    });
    let mut tokens: Vec<_> = all.collect();
    tokens.dedup_by(|one, other| (*one, *other) == (Token::Any, Token::Any));
    tokens
}

impl Default for Patterns {
    fn default() -> Self {
        let mut nodes = Slab::new();
        nodes.insert(Node { token: Token::Byte(0), child: ROOT, sibling: ROOT, patterns: Box::default() });
        Self { nodes }
    }
}

impl Patterns {
    /// Adds a pattern that is not in the set.
    pub(crate) fn insert(&mut self, pattern: &Arc<str>) {
        let mut at = ROOT;
        for token in tokens(pattern) {
            at = self.child(at, token).unwrap_or_else(|| {
                let node = Node { token, child: ROOT, sibling: self.node(at).child, patterns: Box::default() };
                let new = u32::try_from(self.nodes.insert(node)).expect("the tables have a limit");
                self.node_mut(at).child = new;
                new
            });
        }
        let node = self.node_mut(at);
        node.patterns = node.patterns.iter().chain([pattern]).cloned().collect();
    }

    pub(crate) fn remove(&mut self, pattern: &str) {
        let mut path = vec![ROOT];
        for token in tokens(pattern) {
            let Some(child) = self.child(path[path.len() - 1], token) else { return };
            path.push(child);
        }
        let node = self.node_mut(path[path.len() - 1]);
        node.patterns = node.patterns.iter().filter(|other| ***other != *pattern).cloned().collect();
        for (&parent, &at) in path.iter().zip(&path[1..]).rev() {
            if self.node(at).child != ROOT || !self.node(at).patterns.is_empty() {
                return;
            }
            let before = self.children(parent).take_while(|child| *child != at).last();
            let next = self.nodes.remove(at as usize).sibling;
            match before {
                Some(before) => self.node_mut(before).sibling = next,
                None => self.node_mut(parent).child = next,
            }
        }
    }

    /// The patterns that a topic matches, in order.
    pub(crate) fn matching(&self, topic: &str) -> Vec<Arc<str>> {
        if self.node(ROOT).child == ROOT { Vec::new() } else { self.search(topic, || {}) }
    }

    /// The same, with a call for each comparison.
    fn search(&self, topic: &str, mut compared: impl FnMut()) -> Vec<Arc<str>> {
        let (mut reached, mut next) = (Vec::new(), Vec::new());
        self.reach(ROOT, &mut reached);
        for byte in topic.bytes() {
            let takes = |token: Token| match token {
                Token::Byte(own) => own == byte,
                Token::One => is_one(Some(byte)),
                Token::Any => is_any(Some(byte)),
            };
            for at in reached.drain(..) {
                // A star may take one more byte. A `**` among the children has been reached already.
                let star = (!matches!(self.node(at).token, Token::Byte(_))).then_some(at);
                for to in self.children(at).filter(|child| self.node(*child).token != Token::Any).chain(star) {
                    compared();
                    if takes(self.node(to).token) {
                        self.reach(to, &mut next);
                    }
                }
            }
            if next.is_empty() {
                break;
            }
            next.sort_unstable();
            next.dedup();
            std::mem::swap(&mut reached, &mut next);
        }
        let mut patterns: Vec<_> = reached.iter().flat_map(|at| &self.node(*at).patterns).cloned().collect();
        patterns.sort_unstable();
        patterns
    }

    /// Adds a node, and the `**` after it, which may take nothing.
    fn reach(&self, at: u32, reached: &mut Vec<u32>) {
        reached.push(at);
        reached.extend(self.child(at, Token::Any));
    }

    fn children(&self, at: u32) -> impl Iterator<Item = u32> {
        let link = |to: u32| (to != ROOT).then_some(to);
        std::iter::successors(link(self.node(at).child), move |child| link(self.node(*child).sibling))
    }

    fn child(&self, at: u32, token: Token) -> Option<u32> {
        self.children(at).find(|child| self.node(*child).token == token)
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_that_do_not_match_cost_next_to_nothing() {
        for (shape, topic) in
            [("house/#/*", "house/7/temp"), ("*/#/temp", "house/7/temp"), ("**/s#", "a/b/s7"), ("s#-*", "s7-x")]
        {
            let comparisons = |count: u32| {
                let (mut patterns, mut comparisons) = (Patterns::default(), 0);
                (0..count).for_each(|number| patterns.insert(&shape.replace('#', &number.to_string()).into()));
                assert_eq!(patterns.search(topic, || comparisons += 1), [shape.replace('#', "7").into()]);
                comparisons
            };
            let (few, many) = (comparisons(1_000), comparisons(10_000));
            assert!(few < 100 && many <= few + 10, "{shape}: {few}, {many}");
        }
    }

    #[test]
    fn a_set_finds_the_patterns_that_match_and_forgets_those_that_are_removed() {
        let mut all: Vec<Arc<str>> =
            words(b"a/*@").into_iter().filter(|word| is_pattern(word)).map(Into::into).collect();
        all.extend(["******", "a*****a", "*****/**"].map(Into::into));
        all.sort_unstable();
        let (mut patterns, topics) = (Patterns::default(), words(b"a/@"));
        all.iter().for_each(|pattern| patterns.insert(pattern));
        while !all.is_empty() {
            for topic in &topics {
                let expected: Vec<_> = all.iter().filter(|pattern| matches(pattern, topic)).cloned().collect();
                assert_eq!(patterns.matching(topic), expected, "{topic}");
            }
            all.iter().step_by(2).for_each(|pattern| patterns.remove(pattern));
            all = all.into_iter().skip(1).step_by(2).collect();
        }
        assert_eq!(patterns.nodes.len(), 1);
    }

    #[test]
    fn stars_take_what_they_stand_for() {
        let matching = |topic| ["r/*/temp", "r/**", "**/r"].map(|pattern| matches(pattern, topic));
        assert_eq!(matching("r/kitchen/temp"), [true, true, false]);
        for topic in ["r/temp", "r/a/b/temp"] {
            assert_eq!(matching(topic), [false, true, false], "{topic}");
        }
        for topic in ["r", "r/a/@b"] {
            assert_eq!(matching(topic), [false, false, false], "{topic}");
        }
        assert_eq!(matching("x/y/r"), [false, false, true]);
    }

    /// A naive matcher that follows the definition, as the reference for the fast ones.
    fn slowly(pattern: &[u8], topic: &[u8]) -> bool {
        match pattern {
            [] => topic.is_empty(),
            [b'*', b'*', rest @ ..] => {
                (0..=topic.len()).any(|end| !topic[..end].contains(&b'@') && slowly(rest, &topic[end..]))
            }
            [b'*', rest @ ..] => (1..=topic.len())
                .any(|end| !topic[..end].iter().any(|byte| b"@/".contains(byte)) && slowly(rest, &topic[end..])),
            [first, rest @ ..] => topic.first() == Some(first) && slowly(rest, &topic[1..]),
        }
    }

    /// All words of up to five of these letters.
    fn words(letters: &[u8]) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut last = 0;
        for _ in 0..5 {
            let end = words.len();
            for at in last..end {
                words.extend(
                    letters.iter().map(|letter| format!("{}{}", words[at], *letter as char)).collect::<Vec<_>>(),
                );
            }
            last = end;
        }
        words
    }

    #[test]
    fn every_short_pattern_matches_by_its_definition() {
        let topics = words(b"a/@");
        for pattern in words(b"a/*@") {
            for topic in &topics {
                assert_eq!(matches(&pattern, topic), slowly(pattern.as_bytes(), topic.as_bytes()), "{pattern} {topic}");
            }
        }
    }
}
