//! Counters: numbers stored as text, without loss of precision.
//!
//! Text that is an int64 is an integer, other numbers are float64. Whole numbers add up exactly, however they
//! are spelled: `1e3` is 1000. Any other sum is a float, as everywhere. But a float would round an integer
//! beyond 2^53, so such a sum is an error.

use kvdb_rows::error::{Error, Result};

/// Up to this integer, a float holds every integer exactly.
pub const EXACT_MAX: u64 = 1 << 53;

/// A number that can be the value of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// An exact integer.
    Int(i64),
    /// A finite float.
    Float(f64),
}

impl Number {
    /// Parses the text of a number, with an optional sign.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let reject = || Error::invalid("not a number: a counter is an int64 or float64 as text");
        let text = std::str::from_utf8(text).map_err(|_| reject())?.trim();
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        if digits.is_empty() {
            return Err(reject());
        }
        // `5.0` is an integer, too.
        let whole = match text.split_once('.') {
            Some((whole, zeros)) if zeros.bytes().all(|b| b == b'0') => whole,
            _ => text,
        };
        if let Ok(int) = whole.parse() {
            return Ok(Number::Int(int));
        }
        if digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(Error::invalid("the number does not fit in an int64"));
        }
        // `inf` and `nan` parse as floats, but begin with no digit.
        let plausible = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
        match text.parse::<f64>() {
            Ok(float) if plausible && float.is_finite() => Ok(Number::Float(float)),
            _ => Err(reject()),
        }
    }

    /// Adds two numbers; fails if the result does not fit, or would lose digits of an integer.
    pub fn plus(self, by: Number) -> Result<Number> {
        if let (Some(a), Some(b)) = (self.whole(), by.whole())
            && let Some(sum) = a.checked_add(b)
        {
            return Ok(Number::Int(sum));
        }
        let sum = match (self, by) {
            (Number::Int(_), Number::Int(_)) => {
                return Err(Error::invalid("the sum does not fit in an int64"));
            }
            (Number::Int(int), Number::Float(_)) | (Number::Float(_), Number::Int(int))
                if int.unsigned_abs() > EXACT_MAX =>
            {
                let why = "the sum is a float, which would round an integer beyond 2^53";
                return Err(Error::invalid(format!("{why}: add a whole number")));
            }
            (a, b) => a.as_float() + b.as_float(),
        };
        if !sum.is_finite() {
            return Err(Error::invalid("the sum does not fit in a float64"));
        }
        Ok(Number::Float(sum))
    }

    /// The number as an integer, if it is whole and fits.
    fn whole(self) -> Option<i64> {
        match self {
            Number::Int(int) => Some(int),
            Number::Float(float) => whole(float),
        }
    }

    /// The nearest float.
    pub fn as_float(self) -> f64 {
        match self {
            #[expect(clippy::cast_precision_loss, reason = "a sum with a float is a float")]
            Number::Int(int) => int as f64,
            Number::Float(float) => float,
        }
    }
}

impl std::fmt::Display for Number {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Number::Int(int) => write!(f, "{int}"),
            Number::Float(float) => f.write_str(&float_text(*float)),
        }
    }
}

/// A float as an integer, if it is whole and fits in an int64.
fn whole(float: f64) -> Option<i64> {
    const INT_END: f64 = 9_223_372_036_854_775_808.0;
    #[expect(clippy::cast_possible_truncation, reason = "checked to be a whole int64")]
    (float.fract() == 0.0 && (-INT_END..INT_END).contains(&float)).then_some(float as i64)
}

/// The shortest text that parses back to the same float. A whole number that fits in an int64 is written as
/// an integer. Larger and tiny numbers are written with an exponent, so that they parse back as floats.
pub fn float_text(float: f64) -> String {
    match whole(float) {
        Some(int) => int.to_string(),
        None if float.is_finite() && (float.fract() == 0.0 || float.abs() < 1e-6) => {
            format!("{float:e}")
        }
        None => format!("{float}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn add(a: &str, b: &str) -> Result<String> {
        Ok(Number::parse(a.as_bytes())?.plus(Number::parse(b.as_bytes())?)?.to_string())
    }

    #[test]
    fn sums_are_exact() {
        for (a, b, sum) in [
            ("0", "1", "1"),
            ("9007199254740992", "1", "9007199254740993"),
            ("9223372036854775806", "+1", "9223372036854775807"),
            ("-5", "-5", "-10"),
            ("0.1", "0.2", "0.30000000000000004"),
            ("1.5", "1.5", "3"),
            ("1", "0.5", "1.5"),
            ("1e300", "0", "1e300"),
            ("9223372036854775807", "0.0", "9223372036854775807"),
            ("9007199254740993", "1e3", "9007199254741993"),
            ("1.0", "9007199254740993.0", "9007199254740994"),
            ("9e18", "9e18", "1.8e19"),
            ("9007199254740992", "0.5", "9007199254740992"),
            (" 7\n", "1", "8"),
        ] {
            assert_eq!(add(a, b).unwrap(), sum, "{a} + {b}");
        }
    }

    #[test]
    fn no_sum_rounds_an_integer() {
        for (a, b) in [
            ("9007199254740993", "0.5"),
            ("-0.5", "-9007199254740993"),
            ("9007199254740993", "1e300"),
            ("9223372036854775807", "1e3"),
        ] {
            let error = add(a, b).unwrap_err().to_string();
            assert!(error.contains("would round an integer beyond 2^53"), "{a} + {b}: {error}");
        }
    }

    #[test]
    fn text_that_is_not_a_number_is_refused() {
        for bad in
            ["", "+", "a", "1x", "nan", "inf", "-inf", "1e999", "0x10", "9223372036854775808"]
        {
            assert!(Number::parse(bad.as_bytes()).is_err(), "{bad:?}");
        }
        assert!(Number::parse(b"\xff").is_err());
        assert!(add("9223372036854775807", "1").is_err());
        assert!(add("-9223372036854775808", "-1").is_err());
        assert!(add("1e308", "1e308").is_err());
    }

    proptest! {
        #[test]
        fn floats_parse_back_to_themselves(float in any::<f64>().prop_filter("finite", |f| f.is_finite())) {
            let read = Number::parse(float_text(float).as_bytes()).unwrap().as_float();
            prop_assert_eq!(read, float);
        }
    }
}
