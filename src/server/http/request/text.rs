//! Text as clients write it: Python sends `False`, and JSON libraries send `60.0` for 60.

/// Returns true if a flag with this text is off.
pub(crate) fn is_off(flag: &[u8]) -> bool {
    ["0", "false", "no", "off"].iter().any(|word| flag.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns true if a flag with this text is explicitly on, or has no value.
pub(crate) fn is_on(flag: &[u8]) -> bool {
    ["", "1", "true", "yes", "on"].iter().any(|word| flag.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses a whole number, 0 or more, which may be written as a float.
pub(crate) fn parse_whole(text: &str) -> Option<u64> {
    let float = |_| {
        let float: f64 = text.parse().ok()?;
        // Without a fraction, a float's text has only digits.
        float.to_string().parse().ok()
    };
    text.parse().map_or_else(float, Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_may_be_floats() {
        for (text, number) in [
            ("0", 0),
            ("1000.0", 1000),
            ("6e1", 60),
            ("18446744073709551615", u64::MAX),
            ("9007199254740993", 9_007_199_254_740_993),
        ] {
            assert_eq!(parse_whole(text), Some(number), "{text}");
        }
        for bad in ["", " 1", "x", "-1", "-1.0", "1.5", "1e30", "inf", "NaN", "0x1"] {
            assert_eq!(parse_whole(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_flag_is_off_in_many_languages() {
        for off in ["0", "false", "False", "FALSE", "no", "No", "off", "OFF"] {
            assert!(is_off(off.as_bytes()), "{off}");
        }
        for on in ["", "1", "true", "True", "yes", "on", "None", "x"] {
            assert!(!is_off(on.as_bytes()), "{on}");
        }
    }
}
