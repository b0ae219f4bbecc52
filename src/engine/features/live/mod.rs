//! Live queries: the function by which a script offers one. The server follows its response.

pub(crate) mod lua;
