//! Encodes a user's value as JSON without changing it. `serde_json` alone writes NaN and infinity as `null`.

use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};
use serde_json::{
    Error,
    value::{RawValue, to_raw_value},
};

/// Encodes a payload or a result.
///
/// # Errors
/// If the value has no JSON form, or contains NaN or infinity.
pub fn to_json(value: &(impl Serialize + ?Sized)) -> Result<Box<RawValue>, Error> {
    let json = to_raw_value(value)?;
    if json.get().contains("null") {
        value.serialize(FiniteCheck)?;
    }
    Ok(json)
}

/// A serializer that writes nothing, and fails at a number that isn't finite.
struct FiniteCheck;

/// Defines methods that ignore their arguments, and return `$value`.
macro_rules! accept {
    ($output:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            Ok($value)
        })*
    };
}

/// Defines methods that check their last argument.
macro_rules! descend {
    ($receiver:ty; $($method:ident($($argument:ty),*))*) => {
        $(fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* value: &T) -> Result<(), Error> {
            value.serialize(FiniteCheck)
        })*
    };
}

impl Serializer for FiniteCheck {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() {
            return Ok(());
        }
        Err(Error::custom(format_args!("JSON has no number {number}")))
    }

    accept! { () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    accept! { Self = Self;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    descend! { Self;
        serialize_some() serialize_newtype_struct(&'static str)
        serialize_newtype_variant(&'static str, u32, &'static str)
    }
}

/// Implements serde's traits for the parts of a container.
macro_rules! containers {
    ($($container:ident { $($methods:tt)* })*) => {
        $(impl ser::$container for FiniteCheck {
            type Ok = ();
            type Error = Error;

            descend! { &mut Self; $($methods)* }
            accept! { () = (); end() }
        })*
    };
}

containers! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Serialize)]
    enum Reading {
        Scores { all: Vec<Option<f32>> },
    }

    #[test]
    fn nan_and_infinity_are_errors_at_any_depth() {
        let nested =
            |number| BTreeMap::from([("a", (1, Reading::Scores { all: vec![None, number] }))]);

        assert!(to_json(&f64::NAN).is_err());
        assert!(to_json(&nested(Some(f32::INFINITY))).is_err());
        assert_eq!(
            to_json(&nested(Some(0.5))).unwrap().get(),
            r#"{"a":[1,{"Scores":{"all":[null,0.5]}}]}"#
        );
    }
}
