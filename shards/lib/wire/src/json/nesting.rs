//! The stack of open brackets, with one bit per level. Up to 64 levels fit into a register.

/// What a bracket opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Container {
    Array,
    Object,
}

/// The open brackets, the innermost on top.
#[derive(Default)]
pub(super) struct Nesting {
    depth: u32,
    /// The innermost levels, since the last multiple of 64. Bit 0 is the innermost; 1 is an object, 0 an array.
    top: u64,
    /// The outer levels, 64 to a word. Empty, and so without an allocation, up to 64 levels.
    below: Vec<u64>,
}

/// A few open brackets in one word, below a bit that is set. Bit 0 is the innermost; 1 is an object, 0 an array.
#[derive(Clone, Copy)]
pub(super) struct Levels(pub(super) u64);

impl Levels {
    pub(super) const DEPTH_MAX: u32 = u64::BITS - 2;
}

impl From<Levels> for Nesting {
    fn from(Levels(open): Levels) -> Self {
        Self { depth: open.ilog2(), top: open ^ 1 << open.ilog2(), below: Vec::new() }
    }
}

impl Nesting {
    /// `None` if it is too deep for that.
    pub(super) fn levels(&self) -> Option<Levels> {
        (self.depth <= Levels::DEPTH_MAX).then(|| Levels(1 << self.depth | self.top))
    }

    pub(super) fn depth(&self) -> u32 {
        self.depth
    }

    pub(super) fn push(&mut self, container: Container) {
        if self.depth > 0 && self.depth.is_multiple_of(u64::BITS) {
            self.below.push(self.top);
        }
        self.top = (self.top << 1) | u64::from(container == Container::Object);
        self.depth += 1;
    }

    pub(super) fn pop(&mut self) {
        debug_assert!(self.depth > 0, "a closing bracket without an opening one");
        self.depth -= 1;
        self.top = match self.depth {
            depth if depth.is_multiple_of(u64::BITS) => self.below.pop().unwrap_or(0),
            _ => self.top >> 1,
        };
    }

    /// The innermost open bracket, if any is open.
    pub(super) fn innermost(&self) -> Option<Container> {
        (self.depth > 0).then_some(if self.top & 1 == 1 { Container::Object } else { Container::Array })
    }
}
