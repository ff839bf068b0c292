//! Appends one frame to a buffer, primitive by primitive.

use queen_coop as coop;

use super::{LENGTH_BYTES, api::Format, field::Field, reader::STRING_BYTES_MAX};

/// The capacity of a chunk of a large frame, and how much of that is kept for its last array element.
const CHUNK_BYTES: usize = 1024 * 1024;
const LAST_ELEMENT_BYTES: usize = CHUNK_BYTES / 8;

/// A frame under construction. Its methods write null for `None`.
pub struct Writer<'a> {
    pub format: Format,
    out: &'a mut Vec<u8>,
    frame_start: usize,
    /// The positions in `out` at which the caller inserts bytes when it sends the frame.
    gaps: Vec<usize>,
    gap_bytes: usize,
    is_part: bool,
    /// The chunks before `out`, if the frame may have several.
    full: Option<&'a mut Vec<Vec<u8>>>,
}

impl<'a> Writer<'a> {
    pub fn begin_frame(out: &'a mut Vec<u8>, format: Format) -> Self {
        let frame_start = out.len();
        out.extend_from_slice(&[0; LENGTH_BYTES]);
        Self { format, out, frame_start, gaps: Vec::new(), gap_bytes: 0, is_part: false, full: None }
    }

    /// Moves the buffer to `full` whenever it is large, and goes on in a new one. The frame must have no gaps.
    pub fn in_chunks(self, full: &'a mut Vec<Vec<u8>>) -> Self {
        Self { full: Some(full), ..self }
    }

    /// One for a part that fills a gap of a frame.
    pub fn begin_part(out: &'a mut Vec<u8>, format: Format) -> Self {
        Self { format, frame_start: out.len(), out, gaps: Vec::new(), gap_bytes: 0, is_part: true, full: None }
    }

    /// Fills in the frame's length and returns the positions of its gaps.
    pub fn finish_frame(self) -> Vec<usize> {
        let full = self.full.map(Vec::as_mut_slice).unwrap_or_default();
        let bytes = full.iter().map(Vec::len).sum::<usize>() + self.out.len() + self.gap_bytes;
        let len = i32::try_from(bytes - self.frame_start - LENGTH_BYTES).expect("a frame is smaller than 2 GiB");
        full.first_mut().unwrap_or(self.out)[self.frame_start..][..LENGTH_BYTES].copy_from_slice(&len.to_be_bytes());
        self.gaps
    }

    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Grows a large frame before it is full, so that it can move in steps. A part comes with all its memory.
    #[inline]
    pub fn make_room(&mut self) {
        if self.out.len() > coop::STEP_BYTES && !self.is_part {
            match &mut self.full {
                Some(full) if self.out.len() > CHUNK_BYTES - LAST_ELEMENT_BYTES => {
                    full.push(std::mem::replace(self.out, Vec::with_capacity(CHUNK_BYTES)));
                }
                _ => coop::reserve(self.out, coop::STEP_BYTES),
            }
        }
    }

    /// Writes a string, truncated if it is too long for the protocol.
    pub fn string(&mut self, text: Option<&str>) {
        let text = text.map(|text| &text[..text.floor_char_boundary(STRING_BYTES_MAX)]);
        if self.format.is_flexible {
            self.compact_length(text.map(str::len));
        } else {
            self.raw(&text.map_or(-1, |text| text.len() as i16).to_be_bytes());
        }
        self.raw(text.unwrap_or_default().as_bytes());
    }

    #[inline]
    pub fn bytes(&mut self, bytes: Option<&[u8]>) {
        self.length(bytes.map(<[u8]>::len));
        coop::append(self.out, bytes.unwrap_or_default());
    }

    /// Writes the length of a byte field and leaves its content out.
    #[inline]
    pub fn gap(&mut self, len: usize) {
        self.array_gap(len, len);
    }

    /// Writes the length of an array and leaves its elements out, which take `bytes`.
    #[inline]
    pub fn array_gap(&mut self, len: usize, bytes: usize) {
        self.length(Some(len));
        self.gaps.push(self.out.len());
        self.gap_bytes += bytes;
    }

    /// Writes the length of an array or a byte field.
    #[inline]
    pub fn length(&mut self, len: Option<usize>) {
        if self.format.is_flexible {
            self.compact_length(len);
        } else {
            self.raw(&len.map_or(-1, |len| len as i32).to_be_bytes());
        }
    }

    #[inline]
    pub fn no_tagged_fields(&mut self) {
        if self.format.is_flexible {
            self.out.push(0);
        }
    }

    /// Writes how many tagged fields follow, in a flexible version.
    #[inline]
    pub fn tagged_count(&mut self, count: usize) {
        self.varint(count);
    }

    /// Writes one of them.
    #[cold]
    pub fn tagged_field<'f>(&mut self, tag: u8, value: &impl Field<'f>) {
        let mut bytes = Vec::new();
        value.write(&mut Writer::begin_part(&mut bytes, self.format));
        self.varint(tag.into());
        self.varint(bytes.len());
        self.raw(&bytes);
    }

    #[inline]
    fn compact_length(&mut self, len: Option<usize>) {
        self.varint(len.map_or(0, |len| len + 1));
    }

    #[inline]
    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }
}
