//! Checks a FreeSWITCH that gets its SIP settings from FusionPBX's database. The lines that `protect`
//! adds to the files have no effect there, so the running server is asked.

mod database;

use std::path::{Path, PathBuf};

use repl_base::system::paths::real;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;
use servers::freeswitch::{FUSIONPBX_CACHE, FUSIONPBX_CONFIG, MUSIC_DIR};

use super::console::Console;
use super::loaded::{Loaded, is_true};
use super::xml::{self, Tag};
use crate::protocols::file_text;

const STAY: &str =
    "set auto-restart to false in FusionPBX's Sofia Global Settings, and flush its cache";

pub fn is_installed() -> bool {
    Path::new(FUSIONPBX_CONFIG).exists()
}

fn is_part_of(service: &ServiceConfig) -> bool {
    super::is_part_of(service) && is_installed()
}

/// Returns a value in the text of FusionPBX's config.
fn value<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = config.lines().filter_map(|line| line.split_once('='));
    Some(
        pairs
            .rfind(|(name, _)| name.trim() == key)?
            .1
            .trim()
            .trim_matches('"'),
    )
}

/// `replicated` has the directories that are on the disk.
pub fn problems(service: &ServiceConfig, replicated: &[&PathBuf]) -> Vec<Problem> {
    if !is_part_of(service) {
        return Vec::new();
    }
    let (config, mut console) = (file_text(FUSIONPBX_CONFIG), Console::default());
    let mut found = Vec::from_iter(config_problem(&config));
    let music = real(MUSIC_DIR.as_ref());
    found.extend(local_music(service, replicated, &music).filter(|_| music.is_dir()));
    found.extend(database::problems(&config.unwrap_or_default(), service));
    let mut ask = || Ok::<_, String>((console.sip_settings()?, console.ask("switchname")?));
    match ask() {
        Ok((loaded, name)) => {
            found.extend(other_name(name.trim(), &super::host_name()));
            found.extend(follows_address(&loaded).then(|| {
                let seen = "FreeSWITCH can end all calls when its address is away for a moment";
                let remedy = format!("{STAY}. That counts from the next start");
                Problem::warning(Code::RiskyHost, seen).fix(remedy)
            }));
            found.extend(untracked(&loaded).filter(|_| service.recovers_calls));
        }
        Err(why) => {
            let seen = format!("FreeSWITCH's SIP settings are unknown ({why})");
            found.push(Problem::warning(Code::RiskyHost, seen).fix(STAY));
        }
    }
    found
}

fn other_name(name: &str, host: &str) -> Option<Problem> {
    (name != host).then(|| {
        let seen = format!(
            "FusionPBX cannot pick up calls, because FreeSWITCH's switchname is {name:?} on {host}"
        );
        let remedy = "remove any switchname of your own from switch.conf.xml, and run systemctl \
                      restart freeswitch at a moment without calls";
        Problem::warning(Code::RiskyHost, seen).fix(remedy)
    })
}

fn local_music(service: &ServiceConfig, replicated: &[&PathBuf], dir: &Path) -> Option<Problem> {
    let mut decided = replicated
        .iter()
        .copied()
        .chain(&service.local)
        .chain(&service.carry);
    (!decided.any(|root| dir.starts_with(root))).then(|| {
        let seen = "hold music that FusionPBX uploads stays on one host";
        let remedy = format!(
            "add {dir:?} to directories under [service], and run replctl adjust --all, which \
             restarts the service"
        );
        Problem::warning(Code::RiskyHost, seen).fix(remedy)
    })
}

/// Describes why the server would store no calls.
pub fn recovery_obstacle(service: &ServiceConfig) -> Option<String> {
    let loaded = is_part_of(service).then(|| Console::default().sip_settings());
    Some(untracked(&loaded?.ok()?)?.to_string())
}

fn untracked(loaded: &Loaded) -> Option<Problem> {
    let lacking = loaded
        .profiles()
        .into_iter()
        .filter(|own| !own.tracks_calls);
    let names = Vec::from_iter(lacking.map(|profile| profile.name)).join(", ");
    (!names.is_empty()).then(|| {
        Problem::warning(Code::RiskyHost, "call recovery needs track-calls = true").fix(format!(
            "set and enable that in FusionPBX's SIP Profiles ({names}), and flush its cache"
        ))
    })
}

/// Whether a profile restarts when the host's address changes. Both switches are on by default.
fn follows_address(loaded: &Loaded) -> bool {
    let tags = xml::tags(&loaded.0);
    let is_on = |tags: &[Tag<'_>]| is_true(xml::param(tags, "auto-restart").or(Some("true")));
    xml::elements(&tags, "global_settings")
        .into_iter()
        .all(is_on)
        && xml::elements(&tags, "profile").into_iter().any(is_on)
}

fn config_problem(config: &Result<String, String>) -> Option<Problem> {
    match config {
        Ok(text) => other_cache(text),
        Err(why) => Some(Problem::unchecked("FusionPBX's cache and database", why)),
    }
}

/// Describes a cache that no start empties. The web server's account may be able to change the
/// config, so root deletes nothing at a place that it names.
fn other_cache(config: &str) -> Option<Problem> {
    let is_usual = value(config, "cache.method") == Some("file")
        && value(config, "cache.location").map(Path::new) == Some(Path::new(FUSIONPBX_CACHE));
    (!is_usual).then(|| {
        let seen = "after a failover, FusionPBX would serve old settings from that host's cache";
        let remedy = format!(
            "in {FUSIONPBX_CONFIG}, set cache.method = file and cache.location = {FUSIONPBX_CACHE}"
        );
        Problem::warning(Code::RiskyHost, seen).fix(remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_served_settings_decide() {
        let stays = "<param name='auto-restart' value='false'/>";
        let tracks = "<param name='track-calls' value='true'/>";
        for (global, own, follows, is_untracked) in [
            ("", "", true, true),
            (
                "<param name='auto-restart' value='true'/>",
                tracks,
                true,
                false,
            ),
            (stays, tracks, false, false),
            ("", stays, false, true),
        ] {
            let loaded = Loaded(format!(
                "<configuration name='sofia.conf'><global_settings>{global}</global_settings>\
                 <profile name='internal'>{own}</profile></configuration>"
            ));
            assert_eq!(follows_address(&loaded), follows, "{global} {own}");
            assert_eq!(untracked(&loaded).is_some(), is_untracked, "{own}");
        }
    }

    #[test]
    fn a_cache_at_another_place_is_named() {
        for (method, place, is_named) in [
            ("file", "/var/cache/fusionpbx/", false),
            ("file", "/tmp", true),
            ("memcache", "/var/cache/fusionpbx", true),
        ] {
            let config =
                format!("cache.method = {method}\r\ncache.location={place}\n#cache.method = x");
            assert_eq!(other_cache(&config).is_some(), is_named, "{config}");
        }
    }

    #[test]
    fn an_unreadable_config_is_not_taken_for_a_wrong_one() {
        let found = config_problem(&Err("denied".to_owned()));
        assert_eq!(found.map(|problem| problem.code), Some(Code::Unreadable));
    }
}
