//! Partitions that arrive from other nodes.

use std::collections::{HashSet, VecDeque};

/// The maximum number of incomplete partitions per connection. Beyond that the oldest is dropped, and its sender starts
/// over.
pub const TRANSFERS_MAX: usize = 64;

/// The maximum number of adopted transfers that are remembered. A sender repeats a transfer if the answer was lost, and
/// it must not be adopted twice.
pub const ADOPTED_MAX: usize = 65_536;

/// The pieces that have arrived over one connection.
#[derive(Debug, Default)]
pub struct Pieces(VecDeque<IncompleteTransfer>);

/// A partition of which only the first pieces have arrived.
#[derive(Debug)]
struct IncompleteTransfer {
    transfer: u64,
    pieces: Vec<Vec<u8>>,
    bytes: u64,
}

/// The result of taking a piece.
#[derive(Debug, PartialEq, Eq)]
pub enum Arrived {
    /// The partition is still incomplete. The piece may have arrived before, if its answer was lost.
    Piece,
    /// The partition is complete: all its pieces.
    Whole(Vec<Vec<u8>>),
}

/// Why a piece was rejected. The earlier pieces of the partition are dropped as well, and its sender starts over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PieceError {
    /// An earlier piece has not arrived.
    #[error("an earlier piece is missing")]
    Gap,
    /// With this piece, the partition has more bytes than allowed.
    #[error("the partition is larger than this node accepts")]
    TooLarge,
}

impl Pieces {
    /// Takes a piece: its transfer's number, its index, and its bytes. All pieces of a transfer together may have at
    /// most `bytes_max`.
    ///
    /// # Errors
    /// See [`PieceError`].
    pub fn take(
        &mut self,
        (transfer, index): (u64, u32),
        is_last: bool,
        bytes: Vec<u8>,
        bytes_max: u64,
    ) -> Result<Arrived, PieceError> {
        let at = match self.0.iter().position(|incomplete| incomplete.transfer == transfer) {
            Some(at) => at,
            None => {
                if self.0.len() >= TRANSFERS_MAX {
                    self.0.pop_front();
                }
                self.0.push_back(IncompleteTransfer { transfer, pieces: Vec::new(), bytes: 0 });
                self.0.len() - 1
            }
        };
        let incomplete = &mut self.0[at];
        let (index, so_far) = (index as usize, incomplete.pieces.len());
        if index < so_far {
            return Ok(Arrived::Piece);
        }
        let error = if index > so_far {
            Some(PieceError::Gap)
        } else if incomplete.bytes + bytes.len() as u64 > bytes_max {
            Some(PieceError::TooLarge)
        } else {
            None
        };
        if let Some(error) = error {
            self.0.remove(at);
            return Err(error);
        }
        incomplete.bytes += bytes.len() as u64;
        incomplete.pieces.push(bytes);
        if !is_last {
            return Ok(Arrived::Piece);
        }
        Ok(Arrived::Whole(self.0.remove(at).expect("it was found above").pieces))
    }
}

/// The latest transfers that were adopted here, up to [`ADOPTED_MAX`].
#[derive(Debug, Default)]
pub struct Adopted {
    known: HashSet<u64>,
    by_age: VecDeque<u64>,
}

impl Adopted {
    /// Whether a transfer was adopted. It must not be adopted again, even if another node owns the partition by now.
    #[must_use]
    pub fn contains(&self, transfer: u64) -> bool {
        self.known.contains(&transfer)
    }

    /// Records that a transfer was adopted.
    pub fn note(&mut self, transfer: u64) {
        if !self.known.insert(transfer) {
            return;
        }
        self.by_age.push_back(transfer);
        if self.by_age.len() > ADOPTED_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: u64 = 100;

    fn whole(pieces: &[&str]) -> Arrived {
        Arrived::Whole(pieces.iter().map(|piece| piece.as_bytes().to_vec()).collect())
    }

    #[test]
    fn pieces_in_order_make_a_partition() {
        let mut pieces = Pieces::default();
        assert_eq!(pieces.take((7, 0), false, b"ab".to_vec(), MAX), Ok(Arrived::Piece));
        assert_eq!(pieces.take((8, 0), true, b"x".to_vec(), MAX), Ok(whole(&["x"])), "transfers do not mix");
        assert_eq!(pieces.take((7, 1), false, b"c".to_vec(), MAX), Ok(Arrived::Piece));
        assert_eq!(pieces.take((7, 2), true, b"d".to_vec(), MAX), Ok(whole(&["ab", "c", "d"])));
    }

    #[test]
    fn a_repeated_piece_is_taken_once() {
        let mut pieces = Pieces::default();
        for _ in 0..2 {
            assert_eq!(pieces.take((7, 0), false, b"ab".to_vec(), MAX), Ok(Arrived::Piece));
        }
        assert_eq!(pieces.take((7, 1), true, b"c".to_vec(), MAX), Ok(whole(&["ab", "c"])));
    }

    #[test]
    fn a_missing_piece_or_too_many_bytes_drop_the_transfer() {
        let mut pieces = Pieces::default();
        assert_eq!(pieces.take((7, 0), false, b"ab".to_vec(), MAX), Ok(Arrived::Piece));
        assert_eq!(pieces.take((7, 2), true, b"d".to_vec(), MAX), Err(PieceError::Gap));
        assert_eq!(pieces.take((7, 1), true, b"d".to_vec(), MAX), Err(PieceError::Gap), "the first piece was dropped");
        assert_eq!(pieces.take((7, 0), true, b"a".to_vec(), MAX), Ok(whole(&["a"])));
        assert_eq!(pieces.take((7, 0), false, vec![1; 60], MAX), Ok(Arrived::Piece));
        assert_eq!(pieces.take((7, 1), false, vec![1; 41], MAX), Err(PieceError::TooLarge));
        assert!(pieces.0.is_empty());
    }

    #[test]
    fn incomplete_transfers_are_limited() {
        let mut pieces = Pieces::default();
        for transfer in 0..=TRANSFERS_MAX as u64 {
            assert_eq!(pieces.take((transfer, 0), false, b"a".to_vec(), MAX), Ok(Arrived::Piece));
        }
        assert_eq!(pieces.take((0, 1), true, b"b".to_vec(), MAX), Err(PieceError::Gap), "the oldest was dropped");
        assert_eq!(pieces.take((TRANSFERS_MAX as u64, 1), true, b"b".to_vec(), MAX), Ok(whole(&["a", "b"])));
    }

    #[test]
    fn adopted_transfers_are_remembered_up_to_a_limit() {
        let mut adopted = Adopted::default();
        for transfer in 0..ADOPTED_MAX as u64 {
            adopted.note(transfer);
            adopted.note(transfer);
        }
        assert!(adopted.contains(0));
        adopted.note(ADOPTED_MAX as u64);
        assert!(!adopted.contains(0) && adopted.contains(1) && adopted.contains(ADOPTED_MAX as u64));
    }
}
