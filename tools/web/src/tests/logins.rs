//! Logins, sessions and their time-outs.

use super::*;
use crate::sessions::IDLE;

#[tokio::test]
async fn simultaneous_guesses_are_delayed_like_consecutive_ones() {
    let browser = Browser::new(&Scene::new("login"));
    let guess = |n| {
        let mut browser = browser.clone();
        async move { browser.try_login("anna", &format!("guess {n}")).await }
    };
    let replies = join_all((0..40).map(guess)).await;
    let checked = replies
        .iter()
        .filter(|reply| reply.text.contains("password is wrong"));
    // A stalled machine can outlast the first short delays.
    assert!((4..=8).contains(&checked.count()));
}

#[tokio::test]
async fn a_failed_login_keeps_the_name_as_text_and_drops_the_password() {
    let mut browser = Browser::new(&Scene::new("login"));
    let reply = browser.try_login("\"><anna", "mistyped").await;
    reply.assert(403, "value=\"&quot;&gt;&lt;anna\"");
    assert!(!reply.text.contains("mistyped"));
}

#[tokio::test]
async fn keyboards_may_vary_the_name_and_the_password() {
    let scene = Scene::with_password("login", "Gr\u{fc}\u{df}e +&%");
    for (name, password, status) in [
        ("Anna ", "Gr\u{fc}\u{df}e +&%", 303),
        ("anna", "Gru\u{308}\u{df}e +&% ", 303),
        ("anna", "gr\u{fc}\u{df}e +&%", 403),
        ("bert", "Gr\u{fc}\u{df}e +&%", 403),
    ] {
        let reply = Browser::new(&scene).try_login(name, password).await;
        assert_eq!(reply.status, status, "{name} {password}");
    }
}

#[tokio::test]
async fn an_untouched_tab_keeps_showing_but_cannot_act_and_a_closed_one_is_logged_out() {
    let scene = Scene::new("login");
    let mut wall = Browser::new(&scene).logged_in().await;
    let mut used = Browser::new(&scene).logged_in().await;
    let mut closed = Browser::new(&scene).logged_in().await;
    let frame = wall.update("").await["frame"].clone();
    for _ in 0..3 {
        scene.skip(IDLE / 2);
        wall.get("/").await.assert(200, "id=\"nodes\"");
        used.update("input=1").await;
    }
    closed.get("/").await.assert(200, "Your session has ended");
    assert_ne!(wall.update("input=1").await["frame"], frame);
    let page = wall.get("/").await;
    assert!(page.text.contains("View only") && !page.text.contains("action=\"act\""));
    wall.click("stop").await.assert(403, "idle for 30 minutes");
    assert!(scene.runs());
    used.click("stop").await.assert(200, "done");
    wall.logged_in()
        .await
        .click("start")
        .await
        .assert(200, "done");
}

#[tokio::test]
async fn a_logout_ends_the_session_and_can_be_repeated() {
    let scene = Scene::new("login");
    let mut browser = Browser::new(&scene).logged_in().await;
    assert_eq!(browser.get("/login").await.status, 303);
    let page = browser.get("/").await;
    assert_eq!(page.headers["cache-control"], "no-store");
    let (mut copy, stop) = (browser.clone(), browser.form("stop").await);
    browser.post("/logout", "token=0.0").await.assert(403, "");
    scene.skip(IDLE / 2);
    for _ in 0..2 {
        let form = format!("token={}", page.field("token"));
        browser.post("/logout", &form).await.assert(303, "");
    }
    let page = browser.get("/").await;
    assert!(page.text.contains("type=\"password\"") && !page.text.contains("has ended"));
    copy.get("/live").await.assert(403, "");
    copy.post("/act", &stop)
        .await
        .assert(403, "session has ended");
    for path in ["/act", "/logout"] {
        assert_eq!(browser.get(path).await.headers["location"], "./");
    }
}

#[tokio::test]
async fn clusters_and_other_applications_share_a_host_name() {
    let (one, other) = (Scene::new("login"), Scene::new("login"));
    let mut first = Browser::new(&one).logged_in().await;
    let mut second = Browser::new(&other);
    second.cookies = first.cookies.clone();
    second
        .cookies
        .insert("language".into(), "fran\u{e7}ais".into());
    let mut second = second.logged_in().await;
    first.cookies = second.cookies.clone();
    first.get("/live").await.assert(200, "");
    second.get("/live").await.assert(200, "");
}

#[tokio::test]
async fn a_link_from_another_site_reopens_the_page_with_its_cookie() {
    let mut browser = Browser::new(&Scene::new("login")).with("sec-fetch-site", "cross-site");
    browser.get("/").await.assert(200, "content=\"0; url=./\"");
}
