use std::fs;
use std::path::PathBuf;

#[test]
fn no_text_of_the_core_names_a_tool_or_a_page_of_the_manual() {
    let mut paths = vec![PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/src"))];
    let mut files = 0;
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|e| e.unwrap().path()));
        } else if !path.ends_with("tests.rs") {
            let source = fs::read_to_string(&path).unwrap();
            let product = source.lines().take_while(|line| *line != "mod tests {");
            for line in product.filter(|line| !line.trim_start().starts_with("//")) {
                let names = ["replctl", "repl-", ".md"];
                let is_clean = !names.iter().any(|name| line.contains(name));
                assert!(is_clean, "{}: use a NextStep: {line}", path.display());
            }
            files += 1;
        }
    }
    assert!(files > 100, "only {files} files were read");
}
