//! The parameters of the endpoints of pushes.

use crate::api::parameters::parameters;

parameters! {
    IF_APP_VERSION: header "IfAppVersion" as "If-Match", Pattern(r#"^(W/)?"[0-9]{1,18}"$"#), "Push only if the app has this version";
    IF_NO_APP: header "IfNoApp" as "If-None-Match", OneOf(&["*"]), "Push only if the bucket has no app";
}
