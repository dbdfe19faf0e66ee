//! Macros that generate the methods which several `Deserializer` implementations have in common.

/// Generates the `Deserializer` methods that delegate to the method for a similar type. For example, a tuple
/// is read as a list.
macro_rules! forward_similar_types {
    () => {
        $crate::typed::convert::forward::forward_similar_types!(except identifier);

        fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.deserialize_str(visitor)
        }
    };
    (except identifier) => {
        fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.deserialize_str(visitor)
        }

        fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.deserialize_bytes(visitor)
        }

        fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
            self.deserialize_unit(visitor)
        }

        fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
            visitor.visit_newtype_struct(self)
        }

        fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
            self.deserialize_seq(visitor)
        }

        fn deserialize_tuple_struct<V: Visitor<'de>>(
            self,
            _: &str,
            _: usize,
            visitor: V,
        ) -> Result<V::Value> {
            self.deserialize_seq(visitor)
        }
    };
}

/// Generates the `Deserializer` methods for bools, numbers, characters and strings. Each delegates to the
/// deserializer returned by `self.scalar()`, which the implementing type must provide.
macro_rules! forward_scalars {
    () => {
        $crate::typed::convert::forward::forward_scalars!(except str);
        $crate::typed::convert::forward::forward_scalars!(deserialize_str);
    };
    (except str) => {
        $crate::typed::convert::forward::forward_scalars! {
            deserialize_bool deserialize_char
            deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
            deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
            deserialize_f32 deserialize_f64
        }
    };
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.scalar()?.$method(visitor)
        }
    )+};
}

pub(crate) use {forward_scalars, forward_similar_types};
