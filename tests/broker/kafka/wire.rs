//! Kafka's primitive types, as the versions without tagged fields have them.

/// Something that can be written into a request.
pub trait Field {
    fn write(&self, out: &mut Vec<u8>);
}

/// Fields that are encoded already: the body of a request, or an element of an array.
pub struct Fields(pub Vec<u8>);

/// Encodes its arguments in order. A number without a suffix is an `i32`.
macro_rules! fields {
    ($($field:expr),*) => {{
        let mut out = Vec::new();
        $($crate::kafka::wire::Field::write(&$field, &mut out);)*
        $crate::kafka::wire::Fields(out)
    }};
}
pub(super) use fields;

macro_rules! field {
    ($($type:ty),* => |$value:ident| $bytes:expr) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Vec<u8>) {
                let $value = self;
                out.extend_from_slice(&$bytes);
            }
        }
    )*};
}
field!(i8, i16, i32, i64, u32 => |number| number.to_be_bytes());
field!(bool => |flag| [u8::from(*flag)]);
field!(&str => |text| [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat());
field!(Option<&str> => |text| text.map_or(fields![-1_i16], |text| fields![text]).0);
field!(&[u8] => |bytes| [&(bytes.len() as i32).to_be_bytes(), *bytes].concat());
field!(Fields, &Fields => |fields| fields.0);

impl Field for Vec<Fields> {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as i32).write(out);
        self.iter().for_each(|element| element.write(out));
    }
}

/// A number in zigzag encoding, as records have them.
pub fn varint(number: i64) -> Fields {
    let (mut rest, mut bytes) = ((number << 1 ^ number >> 63) as u64, Vec::new());
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    Fields(bytes)
}

/// The unread part of a response. Its methods panic if that is too short.
pub struct Reader<'a>(pub &'a [u8]);

macro_rules! read_numbers {
    ($($type:ident),*) => {$(
        pub fn $type(&mut self) -> $type {
            $type::from_be_bytes(self.take(size_of::<$type>()).try_into().expect("its size"))
        }
    )*};
}

impl<'a> Reader<'a> {
    read_numbers!(i8, i16, i32, i64, u32);

    pub fn take(&mut self, bytes: usize) -> &'a [u8] {
        self.0.split_off(..bytes).expect("a longer response")
    }

    /// Null is read as empty, as it is for bytes and arrays.
    pub fn string(&mut self) -> String {
        let length = self.i16().max(0) as usize;
        text(self.take(length))
    }

    pub fn bytes(&mut self) -> &'a [u8] {
        let length = self.i32().max(0) as usize;
        self.take(length)
    }

    pub fn array<T>(&mut self, mut element: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.i32()).map(|_| element(self)).collect()
    }

    pub fn varint(&mut self) -> i64 {
        let length = 1 + self.0.iter().position(|byte| byte & 0x80 == 0).expect("the end of a varint");
        let zigzag = self.take(length).iter().rfold(0, |high, byte| high << 7 | u64::from(byte & 0x7f));
        (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
    }

    /// Skips the throttle time, which no test has a reason for.
    pub fn unthrottled(&mut self) -> &mut Self {
        assert_eq!(self.i32(), 0, "the throttle time");
        self
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
