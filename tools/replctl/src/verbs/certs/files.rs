//! Writes certificate files: for NBD clients, and for nodes that use files instead of the secret.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use repl_base::Failure;
use repl_base::nodes::secret::failed;
use repl_base::procedure::rollback::Rollback;
use repl_base::ui::output::print;
use repl_cluster::config::{Config, Node, is_name};
use repl_cluster::host::bounded;
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::authority::{Authority, Validity, new_key};
use repl_cluster::tls::files::date;
use repl_cluster::tls::identity::{CLOCKS_DIFFER, replctl, secrets};
use repl_cluster::tls::names::dns_name;
use tokio_rustls::rustls::pki_types::DnsName;

/// Returns a validity of `days` from now. The start is backdated to allow for clock skew.
fn validity(days: u32) -> Validity {
    let now = SystemTime::now();
    Validity {
        from: Validity::around(now, CLOCKS_DIFFER).from,
        to: now + Duration::from_secs(u64::from(days) * 24 * 3600),
    }
}

pub(super) fn write(
    rollback: &mut Rollback,
    file: &Path,
    text: &str,
    mode: u32,
    overwrite: bool,
) -> Result<(), Failure> {
    rollback
        .write_file(file, text, mode, overwrite)
        .map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => failed!(
                "{} already exists and was not changed: choose another directory with --dir DIR",
                file.display()
            ),
            _ => failed!("cannot write {}: {error}", file.display()),
        })
}

pub(super) fn client(
    config: &Config,
    node: &Node,
    name: &str,
    dir: Option<PathBuf>,
    days: u32,
) -> Result<(), Failure> {
    if !is_name(name) {
        return Err(usage!(
            "{name:?} is not a valid client name: use letters, digits, '.', '_' or '-', and \
             start with a letter or digit"
        ));
    }
    let secrets = secrets(config, node).map_err(failed)?.unwrap_or_default();
    let authorities: Result<Vec<_>, _> = secrets.iter().map(Authority::of).collect();
    let authorities = authorities.map_err(failed)?;
    let Some(newest) = authorities.last() else {
        let replctl = replctl(config);
        return Err(Failure::Failed(match config.tls.files(&node.name) {
            Some(files) => format!(
                "this resource uses your own certificates: have the authority in {} issue the \
                 client's, with extendedKeyUsage = clientAuth only",
                files.ca.display()
            ),
            None => format!(
                "there is no secret to derive a certificate from: run `{replctl} certs new` first"
            ),
        }));
    };
    let dir = dir.unwrap_or_else(|| PathBuf::from(name));
    let dir = std::path::absolute(&dir).map_err(failed)?;
    let (key, validity) = (new_key().map_err(failed)?, validity(days));
    let certificate = newest.client(name, &key, validity).map_err(failed)?;
    let trusted: String = authorities.iter().map(Authority::pem).collect();
    let mut rollback = Rollback::default();
    for (file, text, mode) in [
        ("client-key.pem", key.serialize_pem(), 0o600),
        ("client-cert.pem", certificate.pem(), 0o644),
        ("ca-cert.pem", trusted, 0o644),
    ] {
        write(&mut rollback, &dir.join(file), &text, mode, false)?;
    }
    rollback.commit();
    print(&example_commands(config, node, name, &dir, validity)).map(drop)
}

/// Returns example command lines for clients that use the certificates in `dir`.
fn example_commands(
    config: &Config,
    node: &Node,
    name: &str,
    dir: &Path,
    validity: Validity,
) -> String {
    let listen = node.nbd_listen.map(|listen| match listen.ip() {
        ip if ip.is_unspecified() => SocketAddr::new(node.address.ip(), listen.port()),
        _ => listen,
    });
    let missing = match listen {
        Some(_) => String::new(),
        None => format!(
            "\n{} has no NBD address yet: set nbd_listen = \"0.0.0.0:10809\" in its [[node]] in \
             {}, and run `{} adjust`.\n",
            node.name,
            config.file.display(),
            replctl(config)
        ),
    };
    let address = listen.unwrap_or(SocketAddr::new(node.address.ip(), 10809));
    let (ip, port) = (address.ip(), address.port());
    let volume = config
        .volumes
        .first()
        .map_or("VOLUME", |volume| volume.name.as_str());
    let shown = dir.display().to_string();
    let path = |file: &str| quoted(&dir.join(file).display().to_string());
    format!(
        "{shown} contains the certificate and key of client {name}, valid until {}. Copy it to \
         the client, and keep the key secret.\n\
         {missing}\n\
         \x20 nbdinfo {}\n\
         \x20 qemu-img info --object {} --image-opts {}\n\
         \x20 nbd-client -N {volume} -b 4096 -cacertfile {} -certfile {} -keyfile {} {ip} {port} \
         /dev/nbd0\n\n\
         nbdfuse does not accept a certificate directory in its URI. As root it reads \
         /etc/pki/libnbd:\n\n\
         \x20 install -D -m 600 -t /etc/pki/libnbd {}/*.pem\n\
         \x20 mkdir -p nbd && nbdfuse nbd/disk {}\n",
        date(validity.to),
        quoted(&format!(
            "nbds://{address}/{volume}?tls-certificates={shown}"
        )),
        quoted(&format!(
            "tls-creds-x509,id=tls,endpoint=client,dir={shown}"
        )),
        quoted(&format!(
            "driver=nbd,host={ip},port={port},export={volume},tls-creds=tls"
        )),
        path("ca-cert.pem"),
        path("client-cert.pem"),
        path("client-key.pem"),
        quoted(&shown),
        quoted(&format!("nbds://{address}/{volume}")),
    )
}

/// Sorts the values of `--name` into DNS names and addresses.
fn shared_names<'a>(
    config: &Config,
    typed: &'a [String],
) -> Result<(Vec<&'a str>, Vec<IpAddr>), Failure> {
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    for name in typed.iter().map(|name| name.trim().trim_end_matches('.')) {
        let is_it = |node: &Node| dns_name(&node.name).eq_ignore_ascii_case(name);
        if let Ok(address) = name.parse() {
            addresses.push(address);
        } else if DnsName::try_from(name).is_err() {
            return Err(usage!(
                "--name {name:?} is neither a DNS name nor an address"
            ));
        } else if config.nodes.iter().any(is_it) {
            return Err(usage!(
                "--name {name} would let every node impersonate node {name}; leave it out"
            ));
        } else {
            names.push(name);
        }
    }
    Ok((names, addresses))
}

pub(super) fn nodes(
    config: &Config,
    dir: Option<PathBuf>,
    days: u32,
    names: &[String],
) -> Result<(), Failure> {
    let (names, shared_addresses) = shared_names(config, names)?;
    let beside = config.file.parent().unwrap_or(Path::new("/")).join("tls");
    let dir = std::path::absolute(dir.unwrap_or(beside)).map_err(failed)?;
    // Reuse an existing authority, so that hosts with old certificates accept the new ones.
    let ca_key = dir.join("ca-key.pem");
    let mut rollback = Rollback::default();
    let authority = match bounded::text(&ca_key) {
        Ok(pem) => Authority::from_key_pem(&pem).map_err(|error| {
            failed!(
                "{} is not a key created by replctl certs nodes ({error})",
                ca_key.display()
            )
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let key = new_key().map_err(failed)?;
            write(&mut rollback, &ca_key, &key.serialize_pem(), 0o600, false)?;
            Authority::with_key(key).map_err(failed)?
        }
        Err(error) => bail!("{}: {error}", ca_key.display()),
    };
    let mut replace =
        |name: &str, text: &str, mode| write(&mut rollback, &dir.join(name), text, mode, true);
    replace("ca.pem", authority.pem(), 0o644)?;
    let validity = validity(days);
    let mut copies = String::new();
    for node in &config.nodes {
        let key = new_key().map_err(failed)?;
        let addresses = node.addresses().chain(node.nbd_listen);
        let mut addresses: Vec<_> = addresses
            .map(|a| a.ip())
            .filter(|ip| !ip.is_unspecified())
            .collect();
        addresses.extend(&shared_addresses);
        addresses.dedup();
        let certificate = match node.runs_repl_witness() {
            true => authority.server(&node.name, &key, validity),
            false => authority.node(&node.name, &names, &addresses, &key, validity),
        };
        let certificate = certificate.map_err(failed)?;
        let files = [
            format!("{}-key.pem", node.name),
            format!("{}.pem", node.name),
        ];
        replace(&files[0], &key.serialize_pem(), 0o600)?;
        replace(&files[1], &certificate.pem(), 0o644)?;
        if node.runs_repl_witness() {
            let command = repl_base::nodes::enrolment::enrol_command(config, node);
            copies += &format!("  {command}    # once the config names the files\n");
            continue;
        }
        let ip = node.host();
        let host = node.copy_target();
        let [key, certificate] = files.map(|file| quoted(&dir.join(file).display().to_string()));
        let ca = quoted(&dir.join("ca.pem").display().to_string());
        let dir_text = quoted(&dir.display().to_string());
        copies += &format!(
            "  ssh {ip} mkdir -p {dir_text} && scp -p {ca} {certificate} {key} {host}:{dir_text}/\n"
        );
    }
    rollback.commit();
    // The config expands `%n` to the node's name, so a literal `%` must be escaped.
    let dir_text = dir.display().to_string().replace('%', "%%");
    let toml = |file: &str| serde_json::Value::from(format!("{dir_text}/{file}")).to_string();
    print(&format!(
        "{} contains certificates for all nodes, valid until {}. Copy them to the hosts:\n\n\
         {copies}\n\
         Then add this to {} on every host, and run `{} adjust`:\n\n\
         \x20 [tls]\n\
         \x20 ca = {}\n\
         \x20 cert = {}\n\
         \x20 key = {}\n\n\
         Keep {} secret, and do not copy it to other hosts. This command needs it to renew the \
         certificates.\n",
        dir.display(),
        date(validity.to),
        config.file.display(),
        replctl(config),
        toml("ca.pem"),
        toml("%n.pem"),
        toml("%n-key.pem"),
        ca_key.display()
    ))
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    #[test]
    fn further_names_are_tidied_before_they_are_sorted_and_checked() {
        let site = Site::new("ab");
        let typed = [" sip.example.org. ", "192.0.2.9", "PBX-B."].map(String::from);
        assert_eq!(
            shared_names(&site.config, &typed[..2]).unwrap(),
            (vec!["sip.example.org"], vec![IpAddr::from([192, 0, 2, 9])])
        );
        shared_names(&site.config, &typed).unwrap_err();
    }

    #[test]
    fn the_examples_have_an_address_that_a_client_can_dial() {
        let site = Site::new("a");
        let mut node = site.node().clone();
        for (listen, address) in [
            (Some("0.0.0.0:7"), "127.0.0.1:7"),
            (Some("192.0.2.9:7"), "192.0.2.9:7"),
            (None, "127.0.0.1:10809"),
        ] {
            node.nbd_listen = listen.map(|listen| listen.parse().unwrap());
            let text = example_commands(&site.config, &node, "backup", Path::new("x"), validity(1));
            assert!(text.contains(&format!("nbds://{address}/db")), "{text}");
            assert_eq!(text.contains("has no NBD address"), listen.is_none());
        }
    }
}
