//! Reads and replaces a small file on any host.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::ssh::Login;
use repl_cluster::config::Config;
use repl_cluster::host::shell::quoted;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

/// The limit of a config, which also applies to the files that go with it.
pub(super) const BYTES_MAX: u64 = 1 << 20;

/// Returns a path as a word of the shell.
pub(super) fn word(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Prints the reason why the file `$f` cannot be replaced, if there is one.
const OBSTACLE: &str = r#"obstacle() {
    r=$(readlink -m "$f"); d=${r%/*}/
    for p in "${f%/*}/" "$d"; do
        [ ! -e "$p" ] || [ -O "$p" ] || { printf %s "another account owns the directory of $r: give it to root"; return; }
    done
    until [ -e "$d" ]; do d=$(dirname "$d"); done
    for p in "$r" "$d"; do
        case $(lsattr -d "$p" | cut -d ' ' -f 1) in
            *[ia]*) printf %s "$p is immutable or append-only: see lsattr, and run chattr -ia on it"; return
        esac
    done
    [ -d "$d" ] && [ -w "$d" ] || { printf %s "cannot write $r: make $d a writable directory"; return; }
    case $(stat -f -c '%b %f' "$d") in [1-9]*' 0') printf %s "the file system of $r is full: make room there"; esac
}"#;

/// A file as the plan has seen it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemoteFile {
    pub(super) path: PathBuf,
    /// `None` if the file does not exist.
    #[serde(serialize_with = "to_text", deserialize_with = "from_text")]
    pub(super) bytes: Option<Vec<u8>>,
    /// The reason why [`Self::replace`] would fail, with its remedy.
    pub(super) obstacle: Option<String>,
}

fn to_text<S: Serializer>(bytes: &Option<Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
    bytes.as_deref().map(String::from_utf8_lossy).serialize(to)
}

fn from_text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<u8>>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.map(String::into_bytes))
}

/// The fate of the replaced contents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    Not,
    /// As `FILE.previous`, until the next change.
    Previous,
    /// As `FILE.replaced`. Earlier files of that name get numbers.
    Always,
}

impl RemoteFile {
    pub(super) fn read(login: &Login<'_>, path: PathBuf) -> Result<Self, Failure> {
        let script = format!(
            r#"f={}; {OBSTACLE}; obstacle 2> /dev/null; printf '\0'
            if [ -e "$f" ]; then echo; head -c {BYTES_MAX} "$f"; fi"#,
            word(&path)
        );
        let output = login.run(&script, b"")?;
        let mut parts = output.splitn(2, |byte| *byte == 0);
        let why = parts.next().filter(|why| !why.is_empty());
        Ok(Self {
            path,
            bytes: parts.next().and_then(|rest| rest.get(1..)).map(Vec::from),
            obstacle: why.map(|why| String::from_utf8_lossy(why).into_owned()),
        })
    }

    /// Returns an empty text for a file that has none.
    pub(super) fn text(&self) -> Option<String> {
        Some(Config::text(self.bytes.as_ref()?).unwrap_or_default())
    }

    /// Replaces the file durably and in one step, unless it has changed since it was read. An
    /// existing file keeps its owner and its mode, but becomes private if `mode` is. A link stays a link.
    pub(super) fn replace(
        &self,
        login: &Login<'_>,
        bytes: &[u8],
        mode: u32,
        keep: Keep,
    ) -> Result<(), Failure> {
        if self.bytes.as_deref() == Some(bytes) {
            return Ok(());
        }
        let sum = |bytes: &[u8]| hex::encode(Sha256::digest(bytes));
        let (file, old, new) = (
            word(&self.path),
            sum(self.bytes.as_deref().unwrap_or_default()),
            sum(bytes),
        );
        let keep = match keep {
            Keep::Not => ":",
            Keep::Previous => r#"cp -p --remove-destination "$f" "$f.previous""#,
            Keep::Always => r#"cp -p --backup=numbered "$f" "$f.replaced"; sync "$f.replaced""#,
        };
        let others = if mode & 0o007 == 0 { "o=" } else { "o+" };
        let script = format!(
            r#"fail() {{ printf '%s\n' "$*" >&2; exit 1; }}
            has() {{ [ "$(cat "$1" 2> /dev/null | sha256sum)" = "$2  -" ]; }}
            f={file}; mkdir -p "${{f%/*}}/"
            d=${{f%/*}}/; f=$(readlink -f "$f")
            [ -O "$d" ] && [ -O "${{f%/*}}/" ] || fail "another account owns the directory of $f: give it to root"
            t=$(mktemp "$f.XXXXXX"); trap 'rm -f "$t"' EXIT
            cat > "$t"; has "$t" {new} || fail "$f has not arrived completely"
            ! has "$f" {new} || [ ! -e "$f" ] || exit 0
            has "$f" {old} || fail "$f has changed since it was checked"
            if [ -e "$f" ]; then {keep}; chown --reference="$f" "$t"; chmod --reference="$f" "$t"
            else chmod {mode:o} "$t"; fi
            chmod {others} "$t"; sync "$t"; mv "$t" "$f"; sync "${{f%/*}}/""#
        );
        login.run(&script, bytes).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    #[test]
    fn no_edit_is_lost_and_a_name_stays_text() {
        let (site, dir) = (Site::new("a"), tempfile::tempdir().unwrap());
        let login = Login::open(&site.config, site.node(), site.node()).unwrap();
        let path = dir.path().join("it's $(a) `b`");
        let read = || RemoteFile::read(&login, path.clone()).unwrap();
        let stale = read();
        for bytes in [b"1", b"2", b"3"] {
            read().replace(&login, bytes, 0o600, Keep::Always).unwrap();
        }
        let refusal = stale.replace(&login, b"4", 0o600, Keep::Not).unwrap_err();
        assert!(refusal.line().contains("has changed since"));
        assert_eq!(read().bytes.unwrap(), b"3");
        assert_eq!(dir.path().read_dir().unwrap().count(), 3);
        assert_eq!((stale.obstacle, read().obstacle), (None, None));
        let below = RemoteFile::read(&login, path.join("a/b")).unwrap();
        assert!(below.obstacle.unwrap().contains("a writable directory"));
    }
}
