//! Prepares a call whose response may be cached.

use std::sync::Arc;

use crate::features::apps::cache_rules::CacheRule;
use crate::script::call::{REMOTE_ADDR, ScriptCall};
use crate::script::observed::Observe;

impl ScriptCall {
    /// Removes the parts of the request that are not in the key of a cached path.
    pub fn restrict(&mut self, rule: &CacheRule) {
        Arc::make_mut(&mut self.vars).remove(REMOTE_ADDR);
        let headers = &mut Arc::make_mut(&mut self.request).headers;
        *headers = headers
            .iter()
            .filter_map(|(name, value)| {
                rule.filter(name, value).map(|value| (name.clone(), value.into()))
            })
            .collect();
        self.observe = Observe::ForCache;
    }
}
