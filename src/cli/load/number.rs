//! Turns cells into JSON numbers. Their digits are copied, and never pass through a float.

use std::borrow::Cow;

use super::rows::{Layout, excerpt};

/// Returns a cell as JSON. An empty cell, or one of `nulls`, is `null`.
pub(super) fn to_json<'c>(
    cell: &'c str,
    Layout { nulls, decimal_comma, .. }: &Layout,
) -> Result<Cow<'c, str>, String> {
    let cell = cell.trim();
    if cell.is_empty() || nulls.iter().any(|null| null == cell) {
        return Ok("null".into());
    }
    // Most cells are JSON already, and too short to exceed 64 bits.
    if !decimal_comma && cell.len() < 19 && serde_json::from_str::<serde_json::Number>(cell).is_ok()
    {
        return Ok(cell.into());
    }
    let sign = if cell.starts_with('-') { "-" } else { "" };
    let digits = cell.strip_prefix(['-', '+']).unwrap_or(cell);
    let digits = &digits.replacen(',', ".", usize::from(*decimal_comma));
    let json = format!("{sign}{}{digits}", if digits.starts_with('.') { "0" } else { "" });
    let is_integer = digits.bytes().all(|byte| byte.is_ascii_digit());
    let problem = match (digits.as_bytes(), serde_json::from_str::<serde_json::Number>(&json)) {
        _ if *decimal_comma && cell.contains('.') => {
            "has a point, which may separate thousands: remove it, or"
        }
        _ if !decimal_comma
            && cell.replacen(',', ".", 1).parse::<f64>().is_ok()
            && cell.contains(',') =>
        {
            "is not a number such as -1234.5: pass --decimal-comma if the comma begins its fraction, or"
        }
        ([b'0', b'0'..=b'9', ..], _) => "would lose its leading zeros:",
        ([b'1'..=b'9', ..], Ok(number)) if is_integer && number.is_f64() => {
            "exceeds 64 bits, so scripts and indexes would round it:"
        }
        ([b'0'..=b'9' | b'.', ..], Ok(_)) => return Ok(json.into()),
        _ => "is not a number such as -1234.5: pass it to --null if it marks a missing value, or",
    };
    Err(format!("{} {problem} omit --number to keep the column as text", excerpt(cell.as_bytes())))
}
