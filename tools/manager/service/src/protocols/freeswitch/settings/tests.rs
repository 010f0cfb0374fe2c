use super::*;

const FILES: [(&str, &str); 5] = [
    (
        VARS,
        "<include>\n  <!-- caf\u{e9}: set local_ip_v4 -->\n  \
         <X-PRE-PROCESS cmd=\"set\" data=\"domain=$${local_ip_v4}\"/>\n  \
         <X-PRE-PROCESS cmd=\"set\" data=\"domain_name=$${domain}\"/>\n</include>\n",
    ),
    (
        CORE,
        "<configuration>\n\t<settings>\n<!-- <param name=\"core-db-dsn\" value=\"x\"/> </settings> -->\n\t</settings>\n</configuration>",
    ),
    (SOFIA, "<global_settings>\n\n</global_settings>\n"),
    (
        "sip_profiles/a.xml",
        "<profile><settings><param name='track-calls' value='false'/></settings></profile>",
    ),
    (
        "sip_profiles/b.xml",
        "<profile>\n<settings>\n<param name='sip-ip' value='192.0.2.11'/>\n    </settings></profile>",
    ),
];

fn site(save: impl Fn(&str) -> Vec<u8>) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in FILES {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, save(text)).unwrap();
    }
    dir
}

fn protect(dir: &Path, address: &str) -> Result<Settings, String> {
    let mut settings = Settings::read(dir)?;
    settings.keep_identity("pbx-a", Some([192, 0, 2, 11].into()))?;
    settings.listen_on(&[address.parse().unwrap(), "2001:db8::1".parse().unwrap()])?;
    settings.store_calls()?;
    settings.save()?;
    Settings::read(dir)
}

#[test]
fn each_line_is_added_once_and_leaves_no_trace_however_the_files_were_saved() {
    let forms: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| text.chars().map(|latin| latin as u8).collect(),
    ];
    for save in forms {
        let dir = site(save);
        protect(dir.path(), "192.0.2.99").unwrap();
        let mut settings = protect(dir.path(), "192.0.2.10").unwrap();
        assert_eq!(settings.rename("pbx-b"), Ok(true));
        assert!(!settings.has_other_database());
        let vars = xml::tags(&settings.files[0].text);
        assert_eq!(
            Vec::from_iter(vars.iter().filter_map(|tag| tag.attribute("data"))).join(" "),
            "local_ip_v6=2001:db8::1 local_ip_v4=192.0.2.10 domain=$${local_ip_v4} \
             domain=192.0.2.11 domain_name=$${domain}"
        );
        for (index, name, value) in [
            (1, "switchname", "pbx-b"),
            (1, store::COPY[0].0, store::COPY[0].1),
            (2, "auto-restart", "false"),
            (3, "track-calls", "true"),
            (4, "track-calls", "true"),
        ] {
            assert_eq!(
                xml::param(&xml::tags(&settings.files[index].text), name),
                Some(value)
            );
        }
        assert_eq!(settings.additions(&Purpose::ALL).matches("/>").count(), 10);
        let fixed = (dir.path().join(FILES[4].0), [192, 0, 2, 11].into());
        assert_eq!(settings.fixed_addresses(), [fixed]);

        Purpose::ALL
            .into_iter()
            .for_each(|purpose| settings.remove(purpose));
        settings.save().unwrap();
        for (name, text) in FILES {
            assert_eq!(
                fs::read(dir.path().join(name)).unwrap(),
                save(text),
                "{name}"
            );
        }
    }
}

#[test]
fn the_names_that_an_operator_has_chosen_stay() {
    let dir = site(|text| {
        let named = text.replace("\t</s", "<param name='switchname' value='own'/></s");
        named.replace("=$${local_ip_v4}", "=pbx.example.com").into()
    });
    let mut settings = protect(dir.path(), "192.0.2.10").unwrap();
    assert_eq!(settings.rename("pbx-b"), Ok(false));
    assert!(!settings.has(Purpose::Identity));
}

#[test]
fn a_start_that_depends_on_stun_is_noticed() {
    for (command, needs_stun) in [("\"set", false), ("\"stun-set", true)] {
        let dir = site(|text| text.replacen("\"set", command, 1).into());
        assert_eq!(Settings::read(dir.path()).unwrap().needs_stun(), needs_stun);
    }
}

#[test]
fn a_refusal_names_its_cause() {
    let refusal = |dir: tempfile::TempDir| protect(dir.path(), "192.0.2.10").err().unwrap();
    let wide = site(|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect());
    assert!(refusal(wide).contains("UTF-16"));
    let remote = site(|text| text.replace("<!-- <param", "<param").into());
    assert!(Settings::read(remote.path()).unwrap().has_other_database());
    assert!(refusal(remote).contains("remove core-db-dsn"));
    assert!(refusal(tempfile::tempdir().unwrap()).contains("is missing"));
}

#[test]
fn a_link_that_another_account_could_make_is_not_followed() {
    let dir = site(|text| text.into());
    let profiles = dir.path().join(PROFILES);
    fs::set_permissions(
        &profiles,
        std::os::unix::fs::PermissionsExt::from_mode(0o777),
    )
    .unwrap();
    fs::write(dir.path().join("other"), FILES[3].1).unwrap();
    std::os::unix::fs::symlink("../other", profiles.join("c.xml")).unwrap();
    assert!(
        protect(dir.path(), "192.0.2.10")
            .err()
            .unwrap()
            .contains("is a link")
    );
    assert_eq!(
        fs::read_to_string(dir.path().join("other")).unwrap(),
        FILES[3].1
    );
}

#[test]
fn only_settings_without_the_lines_of_protect_need_an_update() {
    let dir = site(|text| text.into());
    let read = || Settings::read(dir.path()).unwrap();
    assert!(read().follows_address());
    let mut settings = read();
    settings.listen_on(&[]).unwrap();
    settings.save().unwrap();
    assert!(!read().follows_address());
}
