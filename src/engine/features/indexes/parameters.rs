//! The parameters of the endpoints of indexes.

use crate::api::parameters::parameters;

parameters! {
    MATCH: query "match", Text, "The values of the leading fields, as a JSON array; default: `[]`";
    INDEX_START: query "indexStart" as "start", Text, "The lowest value of the next field, as JSON";
    INDEX_END: query "indexEnd" as "end", Text, "Only lower values of the next field than this, as JSON";
    INDEX_LIMIT: query "indexLimit" as "limit", Integer(u64::MAX), "Maximum number of records; default: 100, and at most 10000";
    RANKED: query "ranked" as "of", RequiredText, "The key whose position is wanted";
    PARTIAL: query "partial", Flag, "The last word of a search matches all words that begin with it";
    DEFAULT_RULES: query "default_rules", OneOf(&["1", "2"]), "For imports: the rules, unless the definition names them";
    STAGED: query "staged", Flag, "Do not use the index until an app that declares it is pushed";
}
