//! `cargo pages -- DIR`: writes man pages and shell completions.
//! `cargo pages -- --reference`: rewrites the generated pages of `docs/reference`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(dir) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("pages: no directory is given; write cargo pages -- DIR");
        return ExitCode::from(2);
    };
    let (dir, written) = if dir.as_os_str() == "--reference" {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
        let pages = integration::pages::reference().into_iter();
        let written = pages
            .map(|(name, text)| std::fs::write(dir.join(name), text).map(|()| dir.join(name)))
            .collect();
        (dir, written)
    } else {
        let written = integration::pages::generate(&dir);
        (dir, written)
    };
    match written {
        Ok(files) => {
            println!("{} files in {}", files.len(), dir.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("pages: {}: {error}", dir.display());
            ExitCode::FAILURE
        }
    }
}
