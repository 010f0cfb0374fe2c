//! Fuzzes the config file parser.

use std::path::Path;

use repl_cluster::config::{Config, size};

/// Parses the input as a config file.
pub fn check(input: &[u8]) {
    let file = Path::new("pbx.toml");
    let config = match Config::from_bytes(file, input) {
        Ok(config) => config,
        Err(error) => return crate::assert_readable(&error.to_string()),
    };
    assert_eq!(Config::from_bytes(file, input).as_ref().ok(), Some(&config));
    for (index, node) in config.nodes.iter().enumerate() {
        assert_eq!(config.node(&node.name).expect("it is there").0, index);
        config
            .replica(index)
            .expect("the core takes what is accepted here");
        for volume in &config.volumes {
            assert!(node.store_path(volume).is_absolute());
        }
    }
    for volume in &config.volumes {
        let written = size::format(volume.size_bytes);
        assert_eq!(size::parse(&written), Ok(volume.size_bytes));
    }
}

/// Returns a minimal config, and one with every section.
pub fn seeds() -> Vec<Vec<u8>> {
    [include_str!("small.toml"), include_str!("full.toml")]
        .map(|text| text.as_bytes().to_vec())
        .to_vec()
}
