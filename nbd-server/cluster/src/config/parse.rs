//! Builds a [`Config`] from TOML. Values keep their spans, so every error names its line.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::DeTable;

use super::limits::DISCONNECT_CLIENTS;
use super::table::{Located, Refused, Result, Table, line_of};
use super::{
    Ack, Config, DATA_NODES_MAX, DISK_TIMEOUT_MS_DEFAULT, DISK_TIMEOUT_MS_RANGE,
    DROP_AFTER_MS_DEFAULT, DROP_AFTER_MS_RANGE, Daemon, JOURNAL_BYTES_MIN, Journal,
    LEASE_MS_DEFAULT, LEASE_MS_RANGE, MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, MetricsListen, Node,
    NodeRole, OnNoQuorum, Policy, Refusal, SOCKET_PATH_BYTES_MAX, StorePath, TokenHash,
    VOLUMES_MAX, Volume, WITNESSES_MAX, WithoutRoom, keys, text, undo,
};
use crate::host::net::collide;

pub(super) fn parse(file: &Path, text: &str) -> Result<Config> {
    let is_blank = |c: char| c.is_whitespace() || c == '\u{feff}';
    let mut lines = text.lines().map(|line| line.trim_matches(is_blank));
    if lines.all(|line| line.is_empty() || line.starts_with('#')) {
        let has_comments = text.contains('#');
        let refusal = Box::new(Refusal::Empty { has_comments });
        return Err(Refused { line: 1, refusal });
    }
    if let Some((line, character, more)) = text::invisible(text) {
        let refusal = Box::new(Refusal::Character { character, more });
        return Err(Refused { line, refusal });
    }
    config(file, text).map_err(|refused| add_likely_cause(text, refused))
}

/// Adds the likely cause to an error if its line has a Markdown fence or a non-ASCII character.
fn add_likely_cause(text: &str, Refused { line, refusal }: Refused) -> Refused {
    let is_syntax = matches!(*refusal, Refusal::Syntax(_));
    let written = text.lines().nth(line - 1).unwrap_or_default().trim_start();
    let fence = ["```", "~~~"].into_iter().find(|f| written.starts_with(f));
    let refusal = match (fence, text::unusual_in(text, line)) {
        (Some(fence), _) if is_syntax => Refusal::Fence(fence).into(),
        (_, Some(character)) if is_syntax => Refusal::Character { character, more: 0 }.into(),
        (_, Some(character)) => Refusal::BesideCharacter { refusal, character }.into(),
        _ => refusal,
    };
    Refused { line, refusal }
}

fn config(file: &Path, text: &str) -> Result<Config> {
    let root = DeTable::parse(text).map_err(|error| Refused {
        line: error.span().map_or(1, |span| line_of(text, span.start)),
        refusal: Box::new(Refusal::Syntax(one_line(error.message()))),
    })?;
    let root = Table {
        text,
        place: "the file",
        span: root.span(),
        table: root.get_ref(),
    };
    root.reject_unknown_keys(&keys::TOP)?;

    let resource = root.name("resource", "resource = \"pbx\" at the top")?.0;
    let tls = super::tls::tls(&root)?;
    let volumes = volumes(&root)?;
    let journal = journal(&root)?;
    let mut policy = policy(&root)?;
    let scrub = super::scrub::scrub(&root)?;
    let mut nodes = nodes(&root, &resource, &volumes, &journal)?;
    metrics(&root, &mut nodes)?;
    let fence_peer = super::fencing::fencing(&root, &nodes, &policy)?;
    let watchdog = super::fencing::watchdog(&root)?;
    let web = super::web::web(&root, &mut nodes)?;
    let volumes: Vec<_> = volumes.into_iter().map(|located| located.value).collect();
    super::backup::backup(&root, &mut nodes, &volumes)?;
    let service = crate::manager::config::service::service(&root, file, &nodes, &volumes)?;
    let failover = match service {
        Some(_) => Some(crate::manager::config::failover::implied(&root, &resource)?),
        None => crate::manager::config::failover::failover(&root)?,
    };
    let sets = |table: &'static str, key| {
        let found = root.section(table, "a table");
        found.is_ok_and(|table| table.is_some_and(|table| table.get(key).is_some()))
    };
    if sets("failover", "unit") && !sets("policy", "disconnect_clients_after_ms") {
        policy.disconnect_clients_after_ms = crate::manager::config::failover::UNIT_DISCONNECT_MS;
    }
    Ok(Config {
        failover_provider: crate::manager::config::provider::of_failover(&root, &nodes)?,
        file: file.to_owned(),
        resource,
        nodes,
        volumes,
        journal: journal.value,
        policy,
        continues_alone: continues_alone(&root)?,
        scrub,
        fence_peer,
        watchdog,
        notify: super::notify::notify(&root)?,
        failover,
        service,
        web,
        tls,
    })
}

fn volumes(root: &Table<'_>) -> Result<Vec<Located<Volume>>> {
    let mut volumes: Vec<Located<Volume>> = Vec::new();
    let tables = root.tables("volume", "[[volume]]")?;
    let count = tables.len();
    for table in tables {
        table.reject_unknown_keys(&keys::VOLUME)?;
        let (name, name_span) = table.name("name", "name = \"db\"")?;
        if volumes.iter().any(|other| other.value.name == name) {
            return table.refuse(
                &name_span,
                Refusal::DuplicateName {
                    what: "volume",
                    name,
                },
            );
        }
        if volumes.len() == VOLUMES_MAX {
            return table.refuse(&table.span, Refusal::TooManyVolumes(count));
        }
        let size = table.size("size", "size = \"8GiB\"")?;
        if size.value == 0 {
            return table.refuse(&size.span, Refusal::VolumeEmpty);
        }
        let store = table.opt_text("store", "store = \"/dev/vg0/NAME\"")?;
        let span = store.as_ref().map_or(name_span, |store| store.span.clone());
        let store = store.map(|store| store.value.to_owned());
        let size_line = table.line(&size.span);
        let read_only = table.opt_bool("read_only", "read_only = true or read_only = false")?;
        let multi_writer = table.opt_bool(
            "multi_writer",
            "multi_writer = true or multi_writer = false",
        )?;
        volumes.push(Located {
            value: Volume {
                name,
                size_bytes: size.value,
                store,
                read_only: read_only.unwrap_or(false),
                multi_writer: multi_writer.unwrap_or(false),
                size_line,
            },
            span,
        });
    }
    volumes.sort_by(|a, b| a.value.name.cmp(&b.value.name));
    Ok(volumes)
}

fn journal(root: &Table<'_>) -> Result<Located<Journal>> {
    let Some(table) = root.section("journal", "a table [journal]")? else {
        let end = root.text.len()..root.text.len();
        let example = "[journal] with size = \"1GiB\"";
        return root.refuse(
            &end,
            Refusal::Missing {
                place: root.place,
                key: "journal",
                example,
            },
        );
    };
    table.reject_unknown_keys(&keys::JOURNAL)?;
    let size = table.size("size", "size = \"1GiB\"")?;
    if size.value < JOURNAL_BYTES_MIN {
        return table.refuse(&size.span, Refusal::JournalTooSmall(size.value));
    }
    let device = table.opt_text("device", "device = \"/dev/vg0/pbx-journal\"")?;
    let size_line = table.line(&size.span);
    let span = device
        .as_ref()
        .map_or(size.span, |device| device.span.clone());
    let device = device.map(|device| device.value.to_owned());
    Ok(Located {
        value: Journal {
            size_bytes: size.value,
            device,
            size_line,
        },
        span,
    })
}

fn continues_alone(root: &Table<'_>) -> Result<bool> {
    let Some(table) = root.section("policy", "a table [policy]")? else {
        return Ok(false);
    };
    let example = "continue_alone = true or continue_alone = false";
    Ok(table.opt_bool("continue_alone", example)?.unwrap_or(false))
}

fn policy(root: &Table<'_>) -> Result<Policy> {
    let mut policy = Policy {
        on_no_quorum: OnNoQuorum::SuspendIo,
        ack: Ack::Majority,
        lease_ms: LEASE_MS_DEFAULT,
        disk_timeout_ms: DISK_TIMEOUT_MS_DEFAULT,
        drop_after_ms: DROP_AFTER_MS_DEFAULT,
        disconnect_clients_after_ms: 0,
        resync_without_room: WithoutRoom::Wait,
        memory_bytes: memory(root, keys::DEFAULT_MEMORY, "default_memory = \"64MiB\"")?
            .unwrap_or(MEMORY_BYTES_DEFAULT),
    };
    let Some(table) = root.section("policy", "a table [policy]")? else {
        return Ok(policy);
    };
    table.reject_unknown_keys(&keys::POLICY)?;

    let known = "\"suspend-io\" or \"io-error\"";
    let all = [
        ("suspend-io", OnNoQuorum::SuspendIo),
        ("io-error", OnNoQuorum::IoError),
    ];
    policy.on_no_quorum = table.choice("on_no_quorum", known, &all)?;
    let all = [("majority", Ack::Majority), ("all", Ack::All)];
    policy.ack = table.choice("ack", "\"majority\" or \"all\"", &all)?;
    let known = "\"wait\" or \"in-place\"";
    let all = [
        ("wait", WithoutRoom::Wait),
        ("in-place", WithoutRoom::InPlace),
    ];
    policy.resync_without_room = table.choice("resync_without_room", known, &all)?;

    let is_valid = |ms: &u32| LEASE_MS_RANGE.contains(ms);
    let refusal = |found| Refusal::LeaseOutOfRange { found };
    let lease = table.opt_number("lease_ms", "lease_ms = 1000", is_valid, refusal)?;
    policy.lease_ms = lease.unwrap_or(policy.lease_ms);
    let (key, example) = ("disk_timeout_ms", "disk_timeout_ms = 30000");
    let refusal = |found| Refusal::DiskTimeoutOutOfRange { found };
    let timeout = table.opt_number(
        key,
        example,
        |ms| DISK_TIMEOUT_MS_RANGE.contains(ms),
        refusal,
    )?;
    policy.disk_timeout_ms = timeout.unwrap_or(policy.disk_timeout_ms);
    let is_valid = |ms: &u32| *ms == 0 || DROP_AFTER_MS_RANGE.contains(ms);
    let refusal = |found| Refusal::DropAfterOutOfRange { found };
    let after = table.opt_number("drop_after_ms", "drop_after_ms = 3000", is_valid, refusal)?;
    policy.drop_after_ms = after.unwrap_or(policy.drop_after_ms);
    let example = "disconnect_clients_after_ms = 10000";
    let after = table.milliseconds("disconnect_clients_after_ms", example, &DISCONNECT_CLIENTS)?;
    policy.disconnect_clients_after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
    if let Some(bytes) = memory(&table, "memory", "memory = \"256MiB\"")? {
        policy.memory_bytes = bytes;
    }
    Ok(policy)
}

fn memory(table: &Table<'_>, key: &'static str, example: &'static str) -> Result<Option<u64>> {
    match table.opt_size(key, example)? {
        Some(size) if size.value < MEMORY_BYTES_MIN => {
            table.refuse(&size.span, Refusal::MemoryTooSmall(size.value))
        }
        size => Ok(size.map(|size| size.value)),
    }
}

/// Parses `[metrics]` and sets each node's endpoint.
fn metrics(root: &Table<'_>, nodes: &mut [Node]) -> Result<()> {
    let Some(table) = root.section("metrics", "a table [metrics]")? else {
        return Ok(());
    };
    table.reject_unknown_keys(&keys::METRICS)?;
    let listen = table.text("listen", "listen = \"127.0.0.1:9783\"")?;
    let known = "the 64 hexadecimal digits that replctl certs metrics prints";
    let token = table.opt_word("token_sha256", known, TokenHash::parse)?;
    for index in 0..nodes.len() {
        let place = if listen.value.starts_with('/') && token.is_none() {
            let path = table.expand("listen", &listen, &nodes[index].name)?;
            check_socket_path(&table, "listen", &listen.span, &path)?;
            let (node, what) = (&nodes[index], "the socket for metrics");
            let sockets = [
                (node.admin_socket(), "the admin socket"),
                (node.nbd_socket(), "the NBD socket"),
            ];
            let mut used = fixed_files(node);
            used.insert(node.journal_path(), "the journal".to_owned());
            used.extend(
                node.stores
                    .iter()
                    .map(|s| (s.path.clone(), format!("volume {:?}", s.volume))),
            );
            used.extend(sockets.map(|(path, what)| (path, what.to_owned())));
            claim(&table, &listen.span, node, &mut used, (&path, what))?;
            MetricsListen::Unix(path)
        } else {
            let address = metrics_address(&table, &listen, nodes, token.is_some())?;
            token.map_or(MetricsListen::Tcp(address), |token| {
                MetricsListen::Tls(address, token)
            })
        };
        nodes[index].metrics_listen = Some(place);
    }
    Ok(())
}

fn metrics_address(
    table: &Table<'_>,
    listen: &Located<&str>,
    nodes: &[Node],
    has_token: bool,
) -> Result<SocketAddr> {
    let found = || listen.value.to_owned();
    let address = listen.value.parse::<SocketAddr>().ok();
    let is_allowed = |address: &SocketAddr| {
        let ip = address.ip().to_canonical();
        ip.is_loopback() || has_token && ip.is_unspecified()
    };
    let Some(address) = address.filter(is_allowed) else {
        let refusal = match has_token {
            true => Refusal::MetricsTlsListen { found: found() },
            false => Refusal::MetricsListen { found: found() },
        };
        return table.refuse(&listen.span, refusal);
    };
    if address.port() == 0 {
        let (key, found) = ("listen", found());
        return table.refuse(&listen.span, Refusal::PortZero { key, found });
    }
    let taken = |node: &&Node| {
        let mut own = node.addresses().chain(node.nbd_listen);
        own.any(|a| collide(a, address))
    };
    match nodes.iter().find(taken) {
        None => Ok(address),
        Some(node) => {
            let (address, node) = (found(), node.name.clone());
            table.refuse(&listen.span, Refusal::DuplicateAddress { address, node })
        }
    }
}

fn check_socket_path(
    table: &Table<'_>,
    key: &'static str,
    span: &Range<usize>,
    path: &Path,
) -> Result<()> {
    if path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
        return Ok(());
    }
    let path = path.display().to_string();
    table.refuse(span, Refusal::SocketPathTooLong { key, path })
}

/// Returns the paths of the files that every node has, with their purposes.
fn fixed_files(node: &Node) -> BTreeMap<PathBuf, String> {
    BTreeMap::from([
        (node.meta_path(), "the metadata".to_owned()),
        (node.lock_path(), "the lock".to_owned()),
        (node.sums_path(), "the checksums".to_owned()),
        (node.stage_path(), "the resync stage".to_owned()),
        (node.undo_path(), "the undo file".to_owned()),
    ])
}

/// Adds a path with its purpose to the `used` ones. Fails if another file of the node has it.
fn claim(
    table: &Table<'_>,
    span: &Range<usize>,
    node: &Node,
    used: &mut BTreeMap<PathBuf, String>,
    (path, what): (&Path, &str),
) -> Result<()> {
    let Some(other) = used.insert(path.to_owned(), what.to_owned()) else {
        return Ok(());
    };
    let refusal = Refusal::DuplicatePath {
        what: what.to_owned(),
        path: path.display().to_string(),
        node: node.name.clone(),
        other,
    };
    table.refuse(span, refusal)
}

fn nodes(
    root: &Table<'_>,
    resource: &str,
    volumes: &[Located<Volume>],
    journal: &Located<Journal>,
) -> Result<Vec<Node>> {
    let mut nodes: Vec<Node> = Vec::new();
    let mut addresses: BTreeMap<SocketAddr, String> = BTreeMap::new();
    let undo = undo::common(root)?;
    for table in root.tables("node", "[[node]]")? {
        let mut node = node(&table, resource, &nodes, &mut addresses)?;
        node.undo = undo::of_node(&table, &node, &undo)?;
        stores(&table, &mut node, volumes, journal)?;
        nodes.push(node);
        let data = nodes
            .iter()
            .filter(|node| node.role == NodeRole::Data)
            .count();
        let witnesses = nodes.len() - data;
        if data > DATA_NODES_MAX {
            return table.refuse(&table.span, Refusal::TooManyDataNodes(data));
        }
        if witnesses > WITNESSES_MAX {
            return table.refuse(&table.span, Refusal::TooManyWitnesses(witnesses));
        }
    }
    if nodes.iter().all(|node| node.role == NodeRole::Witness) {
        return root.refuse(&root.span, Refusal::NoDataNode);
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

/// Parses one `[[node]]` table. `before` are the nodes that precede it in the file.
fn node(
    table: &Table<'_>,
    resource: &str,
    before: &[Node],
    addresses: &mut BTreeMap<SocketAddr, String>,
) -> Result<Node> {
    table.reject_unknown_keys(&keys::NODE)?;
    let (name, name_span) = table.name("name", "name = \"pbx-a\"")?;
    if before.iter().any(|other| other.name == name) {
        return table.refuse(&name_span, Refusal::DuplicateName { what: "node", name });
    }
    let (address, host_name) = super::addresses::first(table, before)?;
    let spares = super::addresses::spares(table)?;
    let nbd_listen = table.opt_address("nbd_listen")?;
    let for_peers = || std::iter::once(&address).chain(&spares);
    for Located { value, span } in for_peers().chain(&nbd_listen) {
        // Several hosts can bind the same wildcard address, so it is no duplicate.
        let own = value.ip().is_unspecified();
        if let Some(node) = (!own)
            .then(|| addresses.insert(*value, name.clone()))
            .flatten()
        {
            let address = value.to_string();
            return table.refuse(span, Refusal::DuplicateAddress { address, node });
        }
    }

    if let Some(Located { value, span }) = &nbd_listen
        && for_peers().any(|own| collide(*value, own.value))
    {
        let (address, node) = (value.to_string(), name);
        return table.refuse(span, Refusal::DuplicateAddress { address, node });
    }

    let all = [("data", NodeRole::Data), ("witness", NodeRole::Witness)];
    let role = table.choice("role", "\"data\" or \"witness\"", &all)?;

    let daemon = daemon(table, role, before)?;
    let dir = |key, example| match daemon {
        Daemon::Repld => table.text(key, example),
        Daemon::ReplWitness => Ok(Located {
            value: "/nonexistent",
            span: table.span.clone(),
        }),
    };
    let data_dir_text = dir("data_dir", "data_dir = \"/var/lib/replicator/pbx\"")?;
    let data_dir = table.expand("data_dir", &data_dir_text, &name)?;
    let run_dir_text = dir("run_dir", "run_dir = \"/run/replicator/pbx\"")?;
    let run_dir = table.expand("run_dir", &run_dir_text, &name)?;

    let node = Node {
        name,
        resource: resource.to_owned(),
        address: address.value,
        data_dir,
        run_dir,
        nbd_listen: nbd_listen.map(|listen| listen.value),
        role,
        metrics_listen: None,
        web_listen: None,
        gone: false,
        daemon,
        host_name,
        spare_addresses: spares.iter().map(|spare| spare.value).collect(),
        journal_device: None,
        undo: undo::Settings::default(),
        backup: None,
        stores: Vec::new(),
    };
    for path in [node.nbd_socket(), node.admin_socket()] {
        check_socket_path(table, "run_dir", &run_dir_text.span, &path)?;
    }
    Ok(node)
}

/// Parses the `daemon` of a node. `before` are the nodes that precede it in the file.
fn daemon(table: &Table<'_>, role: NodeRole, before: &[Node]) -> Result<Daemon> {
    let (key, known) = ("daemon", "\"repld\" or \"repl-witness\"");
    let Some(word) = table.opt_text(key, known)?.filter(|w| w.value != "repld") else {
        return Ok(Daemon::Repld);
    };
    let mut keys_of_repld = ["data_dir", "run_dir", "nbd_listen"].into_iter();
    let refusal = if word.value != super::limits::WITNESS_PROGRAM {
        return table.unknown(key, &word, known);
    } else if role != NodeRole::Witness {
        Refusal::ReplWitnessWithData
    } else if before.iter().any(Node::runs_repl_witness) {
        Refusal::SecondReplWitness
    } else if let Some((key, value)) = keys_of_repld.find_map(|key| Some((key, table.get(key)?))) {
        return table.refuse(&value.span(), Refusal::ReplWitnessKey(key));
    } else {
        return Ok(Daemon::ReplWitness);
    };
    table.refuse(&word.span, refusal)
}

/// Resolves the paths of a node's journal and stores. Fails if two files share a path.
fn stores(
    table: &Table<'_>,
    node: &mut Node,
    volumes: &[Located<Volume>],
    journal: &Located<Journal>,
) -> Result<()> {
    if let Some(device) = &journal.value.device {
        let located = Located {
            value: device.as_str(),
            span: journal.span.clone(),
        };
        node.journal_device = Some(table.expand("device", &located, &node.name)?);
    }
    let (mut used, path) = (fixed_files(node), node.journal_path());
    claim(
        table,
        &journal.span,
        node,
        &mut used,
        (&path, "the journal"),
    )?;
    for Located {
        value: volume,
        span,
    } in volumes
    {
        let path = match &volume.store {
            None => node.store_path(volume),
            Some(store) => {
                let located = Located {
                    value: store.as_str(),
                    span: span.clone(),
                };
                table.expand("store", &located, &node.name)?
            }
        };
        let what = format!("volume {:?}", volume.name);
        claim(table, span, node, &mut used, (&path, &what))?;
        node.stores.push(StorePath {
            volume: volume.name.clone(),
            path,
        });
    }
    Ok(())
}

fn one_line(text: &str) -> String {
    text.split('\n')
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join(", ")
}
