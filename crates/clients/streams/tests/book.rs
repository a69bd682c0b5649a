//! Checks that the code samples in `docs/book/streams.md` match the example programs.

use std::path::Path;

fn read_repo_file(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../..")
        .join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn streams_chapter_matches_example_programs() {
    let chapter = read_repo_file("docs/book/streams.md");
    assert!(
        chapter.contains(&read_repo_file(
            "crates/clients/streams/examples/word_count.rs"
        )),
        "the guide's word count program differs from the example"
    );
    let surge = read_repo_file("examples/surge/src/lib.rs");
    let topology = surge
        .split_once("pub fn build_topology")
        .and_then(|(_, rest)| rest.split_once("\n}\n"));
    let (topology, _) = topology.expect("the topology function should be found");
    assert!(
        chapter.contains(topology),
        "the guide's surge pricing program differs from the source"
    );
}
