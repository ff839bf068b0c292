//! The macro that turns the declaration of an API's messages into structs, decoders and encoders.

/// Declares the request and response of an API, and their parts. Fields are listed in wire order:
///
/// ```text
/// min_bytes: i32,                           in every version
/// session_epoch: i32 [7..] = -1,            from version 7 on, with a default other than the type's
/// name: Option<&'a str> {nullable 10..},    before version 10, null is rejected and `None` is written as empty
/// ```
///
/// A field outside its versions is not written, and has its default after reading. An `Option` defaults to `None`.
/// A struct may be followed by tagged fields in the order of their tags, each as `tagged { 0 => name: Type }`. They are
/// written unless they have their default. The lifetime of a struct that borrows must be called `'a`.
macro_rules! messages {
    (
        $api:ident: $request:ty => $response:ty;
        $(
            $(#[$doc:meta])*
            struct $name:ident $(<$lifetime:lifetime>)? {
                $($field:ident: $type:ty $([$versions:pat])? $({nullable $nullable:pat})? $(= $default:expr)?,)*
            }
            $(tagged { $tag:literal => $tagged:ident: $tagged_type:ty $(= $tagged_default:expr)? })*
        )*
    ) => {
        use super::{Api, DecodeError, api::Format, field::Field, reader::Reader, writer::Writer};

        impl<'a> super::RequestBody<'a> for $request {
            const API: Api = Api::$api;
        }

        impl<'a> super::ResponseBody<'a> for $response {
            const API: Api = Api::$api;
        }

        $(
            $(#[$doc])*
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub struct $name $(<$lifetime>)? {
                $(
                    #[doc = concat!("Versions: ", messages!(@first $(stringify!($versions),)? "all"))]
                    pub $field: $type,
                )*
                $(
                    /// Versions: the flexible ones
                    pub $tagged: $tagged_type,
                )*
            }

            impl $(<$lifetime>)? Default for $name $(<$lifetime>)? {
                #[inline]
                fn default() -> Self {
                    Self {
                        $($field: messages!(@first $($default,)? Default::default()),)*
                        $($tagged: messages!(@first $($tagged_default,)? Default::default()),)*
                    }
                }
            }

            impl<'a> Field<'a> for $name $(<$lifetime>)? {
                #[inline]
                fn bytes_min(format: Format) -> usize {
                    let mut bytes = usize::from(format.is_flexible);
                    $(if messages!(@is_present format $(, $versions)?) {
                        bytes += <$type>::bytes_min(format);
                    })*
                    bytes
                }

                #[inline]
                fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
                    let mut value = Self::default();
                    $(if messages!(@is_present reader.format $(, $versions)?) {
                        value.$field = Field::read(reader)?;
                        $(if value.$field.is_none() && !matches!(reader.format.version, $nullable) {
                            return Err(DecodeError::UnexpectedNull);
                        })?
                    })*
                    messages!(@read_tagged reader $(, $tag => value.$tagged)*)?;
                    Ok(value)
                }

                #[inline]
                fn write(&self, writer: &mut Writer<'_>) {
                    $(if messages!(@is_present writer.format $(, $versions)?) {
                        match &self.$field {
                            $(None if !matches!(writer.format.version, $nullable) => {
                                <$type as Field>::write(&Some(Default::default()), writer)
                            })?
                            value => Field::write(value, writer),
                        }
                    })*
                    messages!(@write_tagged writer $(, $tag => self.$tagged, {
                        let default: $tagged_type = messages!(@first $($tagged_default,)? Default::default());
                        self.$tagged != default
                    })*);
                }

                #[inline]
                fn work_bytes(&self) -> usize {
                    0 $(+ self.$field.work_bytes())*
                }
            }

            #[cfg(test)]
            impl $(<$lifetime>)? super::tests::Sample for $name $(<$lifetime>)? {
                fn sample(random: &mut queen_testing::Random) -> Self {
                    Self { $($field: super::tests::Sample::sample(random),)* $($tagged: super::tests::Sample::sample(random),)* }
                }
            }
        )*
    };
    (@read_tagged $reader:ident) => { $reader.skip_tagged_fields() };
    (@read_tagged $reader:ident $(, $tag:literal => $place:expr)+) => {{
        let format = $reader.format;
        $reader.tagged_fields(|tag, bytes| {
            $(if tag == $tag {
                $place = Field::read(&mut Reader::for_response(bytes, format))?;
            })+
            Ok(())
        })
    }};
    (@write_tagged $writer:ident) => { $writer.no_tagged_fields() };
    (@write_tagged $writer:ident $(, $tag:literal => $value:expr, $is_set:block)+) => {
        if $writer.format.is_flexible {
            $writer.tagged_count([$(usize::from($is_set)),+].into_iter().sum());
            $(if $is_set {
                $writer.tagged_field($tag, &$value);
            })+
        }
    };
    (@is_present $format:expr) => { true };
    (@is_present $format:expr, $versions:pat) => { matches!($format.version, $versions) };
    (@first $first:expr $(, $fallback:expr)?) => { $first };
}

pub(super) use messages;
