//! Values and formats that every layer shares: limits, numbers, JSON, responses.

pub mod headers;
pub mod json;
pub mod key_parts;
pub mod limits;
pub mod line_cost;
pub mod number;
pub mod percent;
pub mod response;
pub mod size;
pub mod trace_context;
pub mod zones;
