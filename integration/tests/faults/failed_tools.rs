//! `replctl` commands that fail after they have begun to write.
//!
//! Each test compares all files with their state before the command, and then repeats the command
//! without the fault. `integration/real/clients/attach.sh` does the same for `replctl attach`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use integration::{Device, programs};
use nix::sys::statvfs::statvfs;
use repl_cluster::tls::secret::Secret;
use tempfile::TempDir;
use tools::cluster::Port;

use crate::full::SmallDisk;

/// The mode of each file and directory, and the length and a hash of each file's contents.
type Snapshot = BTreeMap<PathBuf, (u32, Option<(usize, u64)>)>;

/// Records everything below `root`. Links to files and devices are followed.
///
/// Leaves out the node's two directories and its lock file, which `create` keeps on purpose.
fn snapshot(root: &Path) -> Snapshot {
    let mut found = Snapshot::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("the directory is readable") {
            let path = entry.expect("the entry is readable").path();
            let metadata = fs::metadata(&path).expect("the entry exists");
            let contents = (!metadata.is_dir()).then(|| {
                let bytes = fs::read(&path).expect("the file is readable");
                let mut hasher = DefaultHasher::new();
                bytes.hash(&mut hasher);
                (bytes.len(), hasher.finish())
            });
            dirs.extend(metadata.is_dir().then(|| path.clone()));
            found.insert(path, (metadata.mode(), contents));
        }
    }
    for kept in ["data", "data/lock", "run"] {
        found.remove(&root.join(kept));
    }
    found
}

/// Writes a config for node `a` with volumes of 1 and 2 MiB, and all files below `root`.
fn write_config(root: &Path) {
    let dir = root.display();
    let text = format!(
        r#"resource = "r"
journal = {{ size = "16MiB" }}
node = [
  {{ name = "a", address = "127.0.0.1:1", data_dir = "{dir}/data", run_dir = "{dir}/run" }},
  {{ name = "b", address = "127.0.0.1:2", data_dir = "{dir}/b", run_dir = "{dir}/b" }},
]
volume = [
  {{ name = "db", size = "1MiB", store = "{dir}/db.img" }},
  {{ name = "rec", size = "2MiB", store = "{dir}/more/stores/rec.img" }},
]
"#
    );
    fs::write(root.join("r.toml"), text).expect("the config is written");
}

/// Returns a `replctl` command for node `a`. It can write files of up to `file_kib` KiB.
fn limited_replctl(root: &Path, file_kib: &str, args: &[&str]) -> Command {
    let mut command = Command::new("bash");
    let script = format!("trap '' XFSZ; ulimit -f {file_kib}; exec \"$@\"");
    command.args(["-c", &script, "-"]).arg(&programs().replctl);
    command.arg("--config").arg(root.join("r.toml"));
    command.args(["--node", "a"]).args(args).current_dir(root);
    command
}

fn replctl(root: &Path, args: &[&str]) -> Command {
    limited_replctl(root, "unlimited", args)
}

#[track_caller]
fn assert_succeeds(mut command: Command) {
    let output = command.output().expect("replctl starts");
    assert!(output.status.success(), "{output:?}");
}

/// Asserts that a command failed because of `cause`, and that the files are as in `before`.
#[track_caller]
fn assert_rolled_back(output: &Output, cause: &str, root: &Path, before: &Snapshot) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains(cause), "{cause:?} is not in {stderr}");
    let after = snapshot(root);
    let paths = before.keys().chain(after.keys());
    let changed: Vec<_> = paths.filter(|p| before.get(*p) != after.get(*p)).collect();
    assert!(changed.is_empty(), "{changed:?} changed after: {stderr}");
}

/// Runs a command with room for 0, 1, 2 ... new files and directories, until it succeeds.
///
/// So every step that creates a file or directory fails once. There must be at least `steps`.
#[track_caller]
fn fail_at_each_new_file(disk: &SmallDisk, mut command: Command, steps: u64) {
    let before = snapshot(disk.path());
    let usage = statvfs(disk.path()).expect("the disk is mounted");
    let used = usage.files() - usage.files_free();
    for spare in 0..32 {
        disk.mount(&format!("remount,nr_inodes={}", used + spare));
        let output = command.output().expect("replctl starts");
        if output.status.success() {
            assert!(spare >= steps, "only {spare} steps failed");
            disk.mount("remount,nr_inodes=1000");
            return;
        }
        assert_rolled_back(&output, "No space left", disk.path(), &before);
    }
    panic!("{command:?} never succeeds");
}

pub(crate) fn create_leaves_nothing_whichever_file_cannot_be_made() {
    // A kept store is shorter than its volume, so `create` extends it.
    for (args, has_image, steps) in [
        (&["create"][..], false, 11),
        (&["create", "--adopt"], true, 10),
        (&["create", "--seed"], true, 10),
    ] {
        let disk = SmallDisk::new("64m");
        write_config(disk.path());
        let store = disk.path().join("db.img");
        if has_image {
            fs::write(&store, "calls").expect("the image is written");
        }
        fail_at_each_new_file(&disk, replctl(disk.path(), args), steps);
        let contents = fs::read(&store).expect("the store exists");
        assert_eq!(contents.len(), 1 << 20);
        assert_eq!(contents.starts_with(b"calls"), has_image);
    }
}

pub(crate) fn create_leaves_nothing_whichever_file_cannot_grow() {
    let disk = SmallDisk::new("64m");
    let root = disk.path();
    write_config(root);
    fs::write(root.join("db.img"), "calls").expect("the image is written");
    let before = snapshot(root);
    let adopt = ["create", "--adopt"];
    for (file_kib, file) in [
        ("512", "db.img"),
        ("1536", "rec.img"),
        ("2560", "data/stage"),
        ("8192", "data/journal"),
    ] {
        let output = limited_replctl(root, file_kib, &adopt).output();
        let cause = format!("{file} of ");
        assert_rolled_back(&output.expect("replctl starts"), &cause, root, &before);
    }
    assert_succeeds(replctl(root, &adopt));

    // `--wipe` has destroyed the old journal by then, but a seed must survive.
    let mut stores = snapshot(root);
    stores.retain(|path, _| !path.starts_with(root.join("data")));
    let wipe = ["create", "--wipe", "--seed"];
    let output = limited_replctl(root, "8192", &wipe).output();
    let output = output.expect("replctl starts");
    assert_rolled_back(&output, "data/journal of ", root, &stores);
    assert_succeeds(replctl(root, &wipe));
}

pub(crate) fn create_leaves_a_journal_device_blank_and_an_adopted_device_unchanged() {
    // The images are renamed into another such directory.
    let dir = tools::demo::scratch_dir(None).expect("a directory");
    let root = dir.path();
    write_config(root);
    fs::create_dir(root.join("data")).expect("the directory is made");
    let device = |name: &str, start: &str, bytes: u64| {
        let path = root.join(name);
        fs::write(&path, start).expect("the image is written");
        let file = File::options().write(true).open(&path);
        let extended = file.and_then(|file| file.set_len(bytes));
        extended.expect("the image is extended");
        Device::replace_file(&path)
    };
    let _journal = device("data/journal", "", 16 << 20);
    let store = device("db.img", "calls", 1 << 20);
    let adopt = || replctl(root, &["create", "--adopt"]);
    let assert_fails = |cause: &str| {
        let before = snapshot(root);
        let output = adopt().output().expect("replctl starts");
        assert_rolled_back(&output, cause, root, &before);
    };

    // A mounted file system claims its device in the same way.
    let mut exclusive = File::options();
    exclusive.read(true).custom_flags(nix::libc::O_EXCL);
    let claim = exclusive.open(store.path()).expect("the device is free");
    assert_fails("in use");
    drop(claim);

    // The last two steps write these files. A directory of that name makes the step fail.
    for name in ["data/meta.new", "data/devices.json"] {
        fs::create_dir(root.join(name)).expect("the directory is made");
        assert_fails("Is a directory");
        fs::remove_dir(root.join(name)).expect("the directory is removed");
    }
    assert_succeeds(adopt());
}

pub(crate) fn init_leaves_no_secret_without_its_config() {
    let (disk, home) = (SmallDisk::new("1m"), TempDir::new().expect("a directory"));
    let ports = [(); 2].map(|()| Port::reserve().expect("a free port"));
    let secret = Secret::generate().expect("a secret");
    let mut init = Command::new(&programs().replctl);
    init.args(["init", "r", "--volume=db=1MiB", "--secret", &secret.text()]);
    for (name, port) in ["a", "b"].iter().zip(&ports) {
        init.arg(format!("--node={name}=127.0.0.1:{}", port.number()));
    }
    init.arg("--config").arg(disk.path().join("etc/r.toml"));
    init.arg("--data-dir").arg(home.path().join("%n"));
    init.arg("--run-dir").arg(home.path().join("%n/run"));
    fail_at_each_new_file(&disk, init, 3);
    assert!(disk.path().join("etc/r.secret").exists());
}

pub(crate) fn certs_client_writes_all_files_or_none() {
    let disk = SmallDisk::new("1m");
    let root = disk.path();
    write_config(root);
    fail_at_each_new_file(&disk, replctl(root, &["certs", "new"]), 1);
    fail_at_each_new_file(&disk, replctl(root, &["certs", "client", "backup"]), 4);

    // The file that is written last exists already.
    fs::create_dir(root.join("other")).expect("the directory is made");
    fs::write(root.join("other/ca-cert.pem"), "another authority").expect("the file is written");
    let before = snapshot(root);
    let output = replctl(root, &["certs", "client", "other"]).output();
    let output = output.expect("replctl starts");
    assert_rolled_back(&output, "already exists", root, &before);
}

pub(crate) fn certs_nodes_renews_all_certificates_or_none() {
    let disk = SmallDisk::new("1m");
    let root = disk.path();
    write_config(root);
    let nodes = || replctl(root, &["certs", "nodes"]);
    fail_at_each_new_file(&disk, nodes(), 7);

    // A new key beside the old certificate would keep `repld` from starting.
    let last = root.join("tls/b.pem");
    fs::remove_file(&last).expect("the certificate is removed");
    fs::create_dir(&last).expect("the directory is made");
    let before = snapshot(root);
    let output = nodes().output().expect("replctl starts");
    assert_rolled_back(&output, "b.pem", root, &before);
    fs::remove_dir(&last).expect("the directory is removed");

    fail_at_each_new_file(&disk, nodes(), 1);
    let renewed = snapshot(root);
    assert!(renewed.keys().eq(before.keys()), "{renewed:?}");
    let key = root.join("tls/a-key.pem");
    assert_ne!(renewed[&key], before[&key]);
}
