//! The log says who changed what: each administrative call, upload and change of a policy has one line, refused ones too.

use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::scenario::Scenario;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_change_has_one_line_without_secrets() {
    let scenario = Scenario::begin("audit");
    scenario.phase("three nodes, all asked by a follower");
    let mut cluster = Launch::of(3).start(&scenario).await;
    let node = cluster.followers().await[0];
    let at = |path: &str| cluster.at(node, path);
    let form = "id=shop&secret_key=S3CRET-of-the-shop&signing_key=S1GN-of-the-shop";
    const FORM: &str = "application/x-www-form-urlencoded";
    let post = |path, form| cluster.http.post(at(path), form).header("content-type", FORM);
    post("/", form).expect(201).await;
    // A follower that has not applied a credential yet writes the line later, when it can name the caller.
    cluster.agree().await;
    let minted = post("/shop/tokens/", "permissions=write").bearer("S3CRET-of-the-shop");
    let minted = minted.expect(200).await.text();
    cluster.agree().await;
    let token = minted.trim_start_matches("access_token=").to_owned();
    let id = token.split('.').next().unwrap().to_owned();
    cluster
        .http
        .put(at("/shop/scripts/buy"), "kvdb.say('x')")
        .bearer("S3CRET-of-the-shop")
        .expect(200)
        .await;
    cluster.http.put(at("/shop/scripts/buy"), "kvdb.say('x')").bearer(&token).expect(403).await;
    cluster
        .http
        .call("PATCH", at("/shop"))
        .header("content-type", FORM)
        .body("max_keys=9")
        .expect(403)
        .await;
    cluster.http.call("DELETE", at("/-/cluster/members/9")).bearer(ADMIN_KEY).expect(404).await;
    cluster.http.put(at("/shop/apples"), "3").bearer("S3CRET-of-the-shop").expect(200).await;

    scenario.phase("the lines");
    let expected = [
        r#"done action="create a bucket" path="/shop/" caller="nobody""#.to_owned(),
        r#"done action="issue a token" path="/shop/tokens/" caller="the secret key""#.to_owned(),
        r#"done action="upload a script" path="/shop/scripts/buy" caller="the secret key""#
            .to_owned(),
        format!(r#"refused action="upload a script" path="/shop/scripts/buy" caller="token {id}""#),
        r#"refused action="change a policy" path="/shop" caller="nobody""#.to_owned(),
        r#"refused action="remove a member" path="/-/cluster/members/9" caller="the admin key""#
            .to_owned(),
    ];
    let logs: String =
        cluster.ids().iter().map(|id| std::fs::read_to_string(cluster.log(*id)).unwrap()).collect();
    let lines: Vec<_> = logs.lines().filter(|line| line.contains("kvdb::audit")).collect();
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, expected) in lines.iter().zip(&expected) {
        assert!(line.contains(expected), "{expected}\nnot in {line}");
    }
    let is_secret = |secret: &&str| lines.iter().any(|line| line.contains(*secret));
    let secrets = ["S3CRET-of-the-shop", "S1GN-of-the-shop", token.as_str()];
    assert_eq!(secrets.iter().find(|secret| is_secret(secret)), None);
}
