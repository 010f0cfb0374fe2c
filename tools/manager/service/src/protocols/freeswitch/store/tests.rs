use std::os::unix::fs::PermissionsExt;

use super::*;

/// Runs statements as FreeSWITCH's queue does. Returns the settings of the store meanwhile.
fn transact(store: &Store, statements: &str) -> String {
    let dir = store.dir.to_str().unwrap();
    let [before, inner, after] = COPY.map(|(_, sql)| sql.replace("$${db_dir}", dir));
    let sql = format!(
        "PRAGMA synchronous=OFF; PRAGMA journal_mode=OFF; {before}; BEGIN EXCLUSIVE; {statements};
         {inner}; PRAGMA kept.journal_mode; PRAGMA kept.synchronous; COMMIT; {after}"
    );
    store.run(CORE, &sql).unwrap()
}

#[test]
fn a_leg_keeps_its_first_route_and_is_loaded_with_its_repairs() {
    if !programs::is_in_path(PROGRAM) {
        return repl_testing::report_skip(&programs::missing(PROGRAM));
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
    let store = Store {
        dir: dir.path().into(),
    };
    store.load().unwrap();
    let legs = super::super::repair::tests::recorded("proxies").legs;
    for leg in legs.iter().rev() {
        let mut later = leg.row.clone();
        later.set("sip_invite_route_uri", "<sip:partial;lr>");
        later.xml = later.xml.replace("</cdr>", "O'Brien;\n.quit\n</cdr>");
        let id = &leg.row.id;
        let [first, later] = [&leg.row, &later].map(|row| row.xml.replace('\'', "''"));
        let update = format!("UPDATE recovery SET metadata = '{later}' WHERE uuid = '{id}'");
        transact(
            &store,
            &format!(
                "INSERT INTO recovery (uuid, metadata) VALUES ('{id}', '{first}'); {update}; {update}"
            ),
        );
    }
    assert!(store.calls().unwrap()[0].would_return());
    let mut calls = store.load().unwrap();
    store.repair(&mut calls).unwrap();
    let loaded = rows_in(
        &store
            .run(CORE, "SELECT json_array(uuid, metadata) FROM recovery")
            .unwrap(),
    );
    for (at, leg) in legs.iter().enumerate() {
        assert_eq!(loaded[at], calls[0].legs[at].row);
        assert_eq!(
            loaded[at].get("sip_invite_route_uri"),
            leg.row.get("sip_invite_route_uri")
        );
    }
}

#[test]
fn the_store_follows_the_server_and_outlives_its_database() {
    if !programs::is_in_path(PROGRAM) {
        return repl_testing::report_skip(&programs::missing(PROGRAM));
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
    let store = Store {
        dir: dir.path().into(),
    };
    let legs = || Vec::from_iter(store.legs().unwrap());
    let loaded = || {
        store.load().unwrap();
        store
            .run(CORE, "SELECT uuid, metadata FROM recovery ORDER BY 1")
            .unwrap()
    };
    assert_eq!((loaded(), legs()), (String::new(), vec![UNUSED.into()]));
    let insert = "INSERT INTO recovery (uuid, metadata) VALUES ('a', 1), ('b', 1), ('c', 1)";
    assert!(transact(&store, insert).ends_with("persist\n2\n"));
    transact(
        &store,
        "UPDATE recovery SET metadata = '</variables>' WHERE uuid = 'a'; DELETE FROM recovery WHERE uuid = 'b'",
    );
    assert_eq!(legs(), ["a", "c"]);
    let before = store.changed_at();
    transact(&store, "CREATE TABLE channels (uuid)");
    assert_eq!(store.changed_at(), before, "other changes cost no sync");

    assert!(store.set_damaged_aside().is_empty());
    let mut torn = std::fs::read(store.dir.join(CORE)).unwrap();
    torn[4096..].fill(0);
    for name in [CORE, "sofia_reg_internal.db", "voicemail_default.db"] {
        std::fs::write(store.dir.join(name), &torn).unwrap();
    }
    assert_eq!(store.set_damaged_aside().len(), 2);
    assert!(store.dir.join("voicemail_default.db").exists());
    for _start in 0..2 {
        assert_eq!(loaded(), format!("a|{APPEND}</variables>\nc|1\n"));
    }
    store.discard().unwrap();
    assert_eq!(loaded(), "");
}

#[test]
fn registrations_outlive_the_damage_of_another_table() {
    const NAME: &str = "sofia_reg_internal.db";
    const PAGE_BYTES: usize = 4096;
    if !programs::is_in_path(PROGRAM) {
        return repl_testing::report_skip(&programs::missing(PROGRAM));
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
    let store = Store {
        dir: dir.path().into(),
    };
    let run = |sql| store.run(NAME, sql).unwrap();
    let file = store.dir.join(NAME);
    run("CREATE TABLE sip_registrations (user, pings DEFAULT 7);
         CREATE TABLE sip_dialogs (id, body);
         CREATE INDEX sd_id ON sip_dialogs (id);
         INSERT INTO sip_registrations (user) VALUES (1000), (1001)");
    let old = std::fs::read(&file).unwrap();
    run("INSERT INTO sip_dialogs VALUES (1, zeroblob(9000))");
    let new = std::fs::read(&file).unwrap();

    // A power cut keeps any of the changed pages, and either length of the file.
    let old_index = 3 * PAGE_BYTES..4 * PAGE_BYTES;
    let mut with_old_index = new.clone();
    with_old_index[old_index.clone()].copy_from_slice(&old[old_index]);
    for torn in [&with_old_index, &new[..old.len()]] {
        std::fs::write(&file, torn).unwrap();
        assert_eq!(store.set_damaged_aside().len(), 1);
        assert!(store.set_damaged_aside().is_empty());
        assert_eq!(
            run("INSERT INTO sip_registrations (user) VALUES (1002);
                 SELECT * FROM sip_registrations"),
            "1000|7\n1001|7\n1002|7\n"
        );
        let aside = store.dir.join(format!("{NAME}.damaged"));
        assert_eq!(std::fs::read(aside).unwrap(), torn);
    }
}

#[test]
fn a_new_host_gets_the_registrations_but_no_table_of_the_admin() {
    if !programs::is_in_path(PROGRAM) {
        return repl_testing::report_skip(&programs::missing(PROGRAM));
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).unwrap();
    let store = Store {
        dir: dir.path().into(),
    };
    for (file, table, row) in [
        (CORE, "own", "a|a|a"),
        (CORE, "registrations", "a|b|b"),
        ("sofia_reg_internal.db", "sip_registrations", "a|b|b"),
        ("own.db", "sip_servers", "a|a|a"),
    ] {
        let create =
            format!("CREATE TABLE {table} AS SELECT 'a' user, 'a' hostname, 'a' orig_hostname");
        store.run(file, &create).unwrap();
        store.hand_over("b").unwrap();
        assert_eq!(
            store
                .run(file, &format!("SELECT * FROM {table}"))
                .unwrap()
                .trim(),
            row
        );
    }
}
