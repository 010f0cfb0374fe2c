//! Lists an engine's images, and computes the checksums by which two hosts compare them.

use std::io::{self, BufReader, Read};
use std::ops::Range;

use repl_cluster::manager::admin::containers::repository;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{ANSWER_TIMEOUT, Engine, api, id_in, short_id};
use crate::files::state::Sum;

/// The largest image whose files are read. Docker first writes a temporary copy.
const READ_BYTES_MAX: u64 = 256 << 20;
const TAR_BLOCK_BYTES: usize = 512;
const TAR_SIZE: Range<usize> = 124..136;
/// The time of a tar entry, and the checksum that depends on it.
const TAR_TIME: Range<usize> = 136..156;
const TAR_MAGIC: Range<usize> = 257..262;

type Block = [u8; TAR_BLOCK_BYTES];

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Details {
    pub(super) id: String,
    pub(super) repo_tags: Option<Vec<String>>,
    repo_digests: Option<Vec<String>>,
    pub(super) created: String,
    size: u64,
    config: Value,
    #[serde(rename = "RootFS")]
    root: Value,
}

/// Returns the images, the newest first.
pub(super) fn all(engine: Engine) -> Result<Vec<Details>, String> {
    let ids = match engine {
        Engine::Docker => api::ids("/images/json")?.join("\n"),
        Engine::Podman => engine.run(&["images", "--quiet", "--no-trunc"], ANSWER_TIMEOUT)?,
    };
    engine.inspect("image", &Vec::from_iter(ids.lines().filter_map(id_in)))
}

/// Returns an image's name with its tag, as the engine lists it.
pub(super) fn tagged(engine: Engine, name: &str) -> String {
    let repository = repository(name);
    match name.split_once(&format!("{repository}:")) {
        _ if engine == Engine::Podman || name.contains('@') => name.to_owned(),
        Some((_, tag)) => format!("{repository}:{tag}"),
        None => format!("{repository}:latest"),
    }
}

pub(super) fn checksum(value: &Value) -> String {
    short_id(&Sum::of(value.to_string()).0).to_owned()
}

impl Details {
    pub(super) fn is_version_of(&self, name: &str) -> bool {
        let mut names = self.repo_tags.iter().chain(&self.repo_digests).flatten();
        names.any(|own| repository(own) == repository(name))
    }

    fn sum_with(&self, layers: &Value) -> String {
        let settings = ["Env", "Cmd", "Entrypoint", "User", "WorkingDir"]
            .map(|key| Some(&self.config[key]).filter(|value| *value != ""));
        checksum(&json!([settings, layers]))
    }

    pub(super) fn layers_sum(&self) -> String {
        self.sum_with(&self.root["Layers"])
    }

    /// Returns a checksum without the files' times, for a small image of Docker that no registry has
    /// supplied. The same build on two hosts differs only in those times.
    pub(super) fn files_sum(&self) -> Result<Option<String>, String> {
        if self.size > READ_BYTES_MAX || self.repo_digests.iter().flatten().next().is_some() {
            return Ok(None);
        }
        let archive = api::stream(&format!("/images/{}/get", self.id))?;
        let layers = layer_sums(&mut BufReader::new(archive)).map_err(|error| error.to_string())?;
        // A compressed layer has no sum.
        let count = self.root["Layers"].as_array().map(Vec::len);
        Ok((Some(layers.len()) == count).then(|| self.sum_with(&json!(layers))))
    }
}

fn next_block(from: &mut impl Read) -> io::Result<Block> {
    let mut block = [0; TAR_BLOCK_BYTES];
    from.read_exact(&mut block).map(|()| block)
}

/// Returns the number of blocks that follow a tar header. `None` for another block.
fn blocks_after(header: &Block) -> Option<usize> {
    let size = str::from_utf8(&header[TAR_SIZE])
        .ok()
        .filter(|_| header[TAR_MAGIC] == *b"ustar")?;
    Some(
        usize::from_str_radix(size.trim_matches(['\0', ' ']), 8)
            .ok()?
            .div_ceil(TAR_BLOCK_BYTES),
    )
}

/// Returns the sorted checksums of the tar files in a tar file.
fn layer_sums(archive: &mut impl Read) -> io::Result<Vec<Vec<u8>>> {
    let mut sums = Vec::new();
    while let Some(blocks) = blocks_after(&next_block(archive)?) {
        let (mut sum, mut header_at) = (Sha256::new(), 0);
        for at in 0..blocks {
            let mut block = next_block(archive)?;
            if at == header_at
                && let Some(count) = blocks_after(&block)
            {
                header_at += 1 + count;
                block[TAR_TIME].fill(0);
            }
            sum.update(block);
        }
        sums.extend((header_at > 0).then(|| sum.finalize().to_vec()));
    }
    sums.sort();
    Ok(sums)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tar(contents: &[u8], time: u8) -> Vec<u8> {
        let mut bytes = vec![0; TAR_BLOCK_BYTES];
        bytes[TAR_SIZE].copy_from_slice(format!("{:011o}\0", contents.len()).as_bytes());
        bytes[TAR_TIME].fill(time);
        bytes[TAR_MAGIC].copy_from_slice(b"ustar");
        bytes.extend(contents);
        bytes.resize(
            bytes.len().next_multiple_of(TAR_BLOCK_BYTES) + TAR_BLOCK_BYTES,
            0,
        );
        bytes
    }

    #[test]
    fn the_contents_of_a_layer_count_and_its_times_do_not() {
        let sums = |contents, time| layer_sums(&mut &tar(&tar(contents, time), time)[..]).unwrap();
        assert_eq!(sums(b"1", 1), sums(b"1", 2));
        assert_ne!(sums(b"1", 1), sums(b"2", 1));
    }

    #[test]
    fn a_name_gets_the_form_that_docker_lists() {
        for (name, listed) in [
            ("library/db", "db:latest"),
            ("host:5000/db", "host:5000/db:latest"),
            ("a/db:11", "a/db:11"),
        ] {
            assert_eq!(tagged(Engine::Docker, name), listed);
        }
    }
}
