//! Checks the relative links in the built guide. Checking the generated HTML instead of the Markdown also catches links
//! to renamed headings, and links to pages that exist in the repository but are missing from `SUMMARY.md`.

use crate::tidy::resolve_relative;
use std::collections::BTreeMap;
use std::path::Path;

/// Maps the relative path of each file in the built guide to its content. The content is only kept for HTML pages, and
/// is empty for other files.
type SiteContentsByPath = BTreeMap<String, String>;

/// Returns one line for each broken link in the site at `dir`.
pub(super) fn find_broken(dir: &Path) -> Result<Vec<String>, String> {
    let mut site = SiteContentsByPath::new();
    read_site(dir, "", &mut site)
        .map_err(|error| format!("failed to read {}: {error}", dir.display()))?;
    // Do not check the links in `print.html`, because it is a copy of all the other pages.
    site.insert("print.html".to_owned(), String::new());
    Ok(broken_links(&site))
}

fn read_site(dir: &Path, prefix: &str, site: &mut SiteContentsByPath) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            read_site(&entry.path(), &format!("{name}/"), site)?;
        } else {
            let text = if name.ends_with(".html") {
                std::fs::read_to_string(entry.path())?
            } else {
                String::new()
            };
            site.insert(name, text);
        }
    }
    Ok(())
}

fn broken_links(site: &SiteContentsByPath) -> Vec<String> {
    let mut broken = Vec::new();
    for (page, html) in site {
        let Some((_, content)) = html.split_once("<main>") else {
            continue;
        };
        let content = content
            .split_once("</main>")
            .map_or(content, |(content, _)| content);
        let values = [" href=\"", " src=\""]
            .into_iter()
            .flat_map(|attribute| content.split(attribute).skip(1));
        for link in values
            .filter_map(|rest| rest.split('"').next())
            .filter(|link| !link.contains("://"))
        {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() {
                page.clone()
            } else {
                resolve_relative(page, path)
            };
            let has_anchor =
                |html: &String| anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\""));
            if !site.get(&target).is_some_and(has_anchor) {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    broken
}

#[cfg(test)]
mod tests {
    use super::{SiteContentsByPath, broken_links};

    fn broken_links_for(link: &str) -> Vec<String> {
        broken_links(&SiteContentsByPath::from([
            (
                "a/page.html".to_owned(),
                format!("<main><h2 id=\"own\"></h2><a href=\"{link}\"></a></main>"),
            ),
            (
                "other.html".to_owned(),
                "<main><h2 id=\"part\"></h2></main>".to_owned(),
            ),
        ]))
    }

    #[test]
    fn links_to_existing_pages_and_headings_are_accepted() {
        for link in [
            "#own",
            "../other.html",
            "../other.html#part",
            "https://example.org/",
        ] {
            assert_eq!(broken_links_for(link), Vec::<String>::new());
        }
    }

    #[test]
    fn links_to_missing_pages_or_headings_are_reported() {
        for link in [
            "#part",
            "other.html",
            "../other.html#own",
            "../../other.html",
        ] {
            assert_eq!(broken_links_for(link), [format!("a/page.html: {link}")]);
        }
    }
}
