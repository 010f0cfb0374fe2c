//! Blocks that no node has, below a real file system: `replctl verify` names their files, and
//! `--zero-lost` ends the alarm without changing anything else.

use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{BOUND, Disk, MIB, Scene, report_skip, roomy};
use tools::cluster::{Spec, exit};

const BLOCK_BYTES: usize = 4096;

fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// A cluster whose volume `db` is attached on the Primary.
struct Site {
    scene: Scene,
    device: String,
    point: PathBuf,
}

impl Site {
    fn attach(&self) {
        self.expect(&["attach", "db", &self.device], exit::DONE, &[]);
    }

    fn mount(&self) {
        run(Command::new("mount").arg(&self.device).arg(&self.point));
    }

    fn detach(&self) {
        run(Command::new("umount").arg(&self.point));
        self.expect(&["detach", &self.device], exit::DONE, &[]);
    }

    /// Mounts the volume with empty caches.
    fn remount(&self) {
        self.detach();
        self.attach();
        self.mount();
    }

    fn expect(&self, verb: &[&str], code: i32, texts: &[&str]) {
        let ended = self.scene.cluster.ctl(0, verb, BOUND).expect("it ends");
        let output = format!("{}{}", ended.stdout, ended.message());
        assert_eq!(ended.code, code, "{verb:?}: {output}");
        for text in texts {
            assert!(output.contains(text), "{verb:?} lacks {text:?}: {output}");
        }
    }

    /// Damages, on all nodes, each block that starts with `mark`, or has it
    /// anywhere if `is_name`.
    fn lose(&mut self, mark: &str, is_name: bool) {
        let nodes = 0..self.scene.cluster.len();
        for node in 1..nodes.end {
            self.scene.await_caught_up(node, 0);
        }
        // The hold moves all writes to the stores.
        self.expect(&["suspend-io"], exit::DONE, &[]);
        self.expect(&["resume-io"], exit::DONE, &[]);
        let mut store =
            BufReader::new(File::open(self.scene.cluster.store(0, "db")).expect("the store opens"));
        let (mut block, mut offset) = ([0; BLOCK_BYTES], 0);
        while store.read_exact(&mut block).is_ok() {
            let has_mark = || match is_name {
                true => block.windows(mark.len()).any(|w| w == mark.as_bytes()),
                false => block.starts_with(mark.as_bytes()),
            };
            if block != [0; BLOCK_BYTES] && has_mark() {
                for node in nodes.clone() {
                    let path = self.scene.cluster.store(node, "db");
                    let file = File::options()
                        .write(true)
                        .open(path)
                        .expect("the store opens");
                    file.write_all_at(b"rot", offset + 100).expect("written");
                    file.sync_all().expect("synced");
                }
            }
            offset += BLOCK_BYTES as u64;
        }
    }

    fn await_ok(&mut self) {
        for node in 0..self.scene.cluster.len() {
            self.scene
                .await_status(node, "it is ok", |s| s.health_reason.is_empty());
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.point).output();
        let _ = self.scene.cluster.ctl(0, &["detach", &self.device], BOUND);
    }
}

/// Returns three blocks. The middle one starts with `mark`.
fn contents(mark: &str) -> Vec<u8> {
    let mut bytes = vec![7; 3 * BLOCK_BYTES];
    bytes[BLOCK_BYTES..][..mark.len()].copy_from_slice(mark.as_bytes());
    bytes
}

fn lost_blocks_are_named_and_zeroed(mkfs: &str, directory_text: &str) {
    let lacks_mkfs = Command::new(mkfs).arg("-V").output().is_err();
    if let Some(reason) = Disk::missing().or(lacks_mkfs.then(|| format!("needs {mkfs}"))) {
        return report_skip(&reason);
    }
    // The records of the attached devices stay in this test's mount namespace.
    run(Command::new("mount").args(["-t", "tmpfs", "run", "/run"]));
    let scene = Scene::serving(Spec {
        volumes: vec![("db".into(), 32 * MIB)],
        ..roomy()
    });
    let dir = scene.cluster.dir().to_owned();
    let (device, point) = (dir.join("device").display().to_string(), dir.join("mnt"));
    let mut site = Site {
        scene,
        device,
        point: point.clone(),
    };
    fs::create_dir(&point).expect("created");
    site.attach();
    // Without the variables of its own tests, mkfs.xfs refuses less than 300 MB.
    let as_in_tests = ["TEST_DIR", "TEST_DEV", "QA_CHECK_FS"].map(|name| (name, "1"));
    let mut mkfs = Command::new(mkfs);
    run(mkfs.envs(as_in_tests).args(["-q", &site.device]));
    site.mount();
    let calls = point.join("calls");
    fs::create_dir(&calls).expect("created");
    let (deleted, damaged) = (point.join("deleted"), point.join("odd\nname.wav"));
    fs::write(&deleted, contents("first mark")).expect("written");
    fs::write(&damaged, contents("second mark")).expect("written");
    // XFS keeps a short directory in its inode.
    for number in 0..30 {
        fs::write(calls.join(format!("recording-{number}")), contents("")).expect("written");
    }
    site.remount();
    let name = |path: &Path| path.display().to_string().replace('\n', r"\u000a");
    let (zero, confirmed) = (
        ["verify", "--zero-lost"],
        ["verify", "--zero-lost", "--confirm", "pbx"],
    );

    // The admin deletes the file, and its block is then free.
    site.lose("first mark", false);
    let named = format!("the file {}\n", name(&deleted));
    site.expect(&["verify"], exit::FAILED, &[&named, "--zero-lost"]);
    site.expect(&zero, exit::USAGE, &["nothing was changed"]);
    fs::remove_file(&deleted).expect("removed");
    site.expect(&["verify", "--repair"], exit::FAILED, &[": free space\n"]);
    site.expect(&zero, exit::DONE, &["zeroed 1 lost block"]);
    site.await_ok();

    // The admin keeps the rest of a file.
    site.lose("second mark", false);
    site.expect(
        &confirmed,
        exit::DONE,
        &[&name(&damaged), "zeroed 1 lost block"],
    );
    site.await_ok();
    site.remount();
    let mut rest = contents("");
    assert_eq!(fs::read(calls.join("recording-0")).expect("readable"), rest);
    rest[BLOCK_BYTES..2 * BLOCK_BYTES].fill(0);
    assert_eq!(fs::read(&damaged).expect("readable"), rest);

    site.remount();
    site.lose("recording-29", true);
    site.expect(
        &confirmed,
        exit::FAILED,
        &[directory_text, "unmount and detach"],
    );
    site.detach();
    site.expect(&confirmed, exit::DONE, &["check the file system of db"]);
    site.await_ok();
}

pub(crate) fn lost_blocks_of_ext4_are_named_and_zeroed() {
    lost_blocks_are_named_and_zeroed("mkfs.ext4", "/mnt/calls\n");
}

pub(crate) fn lost_blocks_of_xfs_are_named_and_zeroed() {
    lost_blocks_are_named_and_zeroed("mkfs.xfs", "metadata");
}
