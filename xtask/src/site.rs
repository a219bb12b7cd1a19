//! Builds the documentation site, and checks the links between pages.
//!
//! Pages are written to be read in the repository. The site's root is `docs`; pages from outside it are
//! placed under `project`.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use crate::command::{Job, files_below, root, target, write_file};
use crate::steps::StepOutcome;
use crate::tools::{LYCHEE, MDBOOK};

/// The subdirectories of `docs` whose pages are added to the table of contents automatically.
const LISTED: [(&str, &str); 2] = [("formats", "Formats"), ("decisions", "Decisions")];

/// Returns all files that pages may link to.
fn sources() -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for name in [
        "docs",
        "examples",
        "packaging/monitoring",
        "README.md",
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
    ] {
        files.extend(files_below(&root().join(name))?);
    }
    Ok(files)
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

fn local_links(text: &str) -> impl Iterator<Item = &str> {
    let outside_code = prose(text).flat_map(|line| line.split('`').step_by(2));
    let links = outside_code.flat_map(|words| words.split("](").skip(1));
    links.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|link| !link.contains("://"))
}

fn headings(text: &str) -> impl Iterator<Item = &str> {
    prose(text).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim())
}

fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

fn link_resolves(page: &Path, link: &str) -> bool {
    let (file, part) = link.split_once('#').unwrap_or((link, ""));
    let file = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let has_part = |text: String| headings(&text).any(|heading| anchor(heading) == part);
    file.exists() && (part.is_empty() || fs::read_to_string(file).is_ok_and(has_part))
}

pub fn check_links(_: &mut Job) -> anyhow::Result<StepOutcome> {
    let (mut count, mut broken) = (0, String::new());
    for page in sources()?.iter().filter(|path| is_page(path)) {
        for link in local_links(&fs::read_to_string(page)?) {
            count += 1;
            if !link_resolves(page, link) {
                write!(broken, "\n{}: {link}", page.display())?;
            }
        }
    }
    ensure!(broken.is_empty(), "no such file or heading:{broken}");
    Ok(StepOutcome::Passed(format!("{count} links")))
}

/// Copies a file to its location in the site, and rewrites its links accordingly.
fn stage(file: &Path, source: &Path) -> anyhow::Result<()> {
    let name = file.strip_prefix(root())?;
    let to_root = format!("]({}", "../".repeat(name.components().count() - 1));
    let (destination, old, new) = match name.strip_prefix("docs") {
        Ok(relative) => (source.join(relative), to_root.clone(), to_root.replacen("../", "", 1) + "project/"),
        Err(_) => (source.join("project").join(name), format!("{to_root}docs/"), to_root + "../"),
    };
    if !is_page(file) {
        return write_file(&destination, fs::read(file)?);
    }
    let text = fs::read_to_string(file)?.replace(&old, &new);
    // mdBook renames README.md pages to index, but does not update the links to them.
    write_file(
        &destination,
        if name.ends_with("SUMMARY.md") { text } else { text.replace("README.md", "index.md") },
    )
}

pub fn site(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let (book, site) = (target().join("xtask/site.tmp"), target().join("site"));
    let source = book.join("src");
    sources()?.iter().try_for_each(|file| stage(file, &source))?;
    fs::rename(source.join("book.toml"), book.join("book.toml"))?;
    let mut summary = fs::read_to_string(source.join("SUMMARY.md"))?;
    for (dir, title) in LISTED {
        let mut index = format!("# {title}\n\n");
        writeln!(summary, "- [{title}]({dir}/README.md)")?;
        for page in files_below(&source.join(dir))?.iter().filter(|path| is_page(path)) {
            let (text, name) = (fs::read_to_string(page)?, page.file_name().unwrap_or_default().display());
            let title = headings(&text).next().unwrap_or_default();
            writeln!(index, "- [{title}]({name})")?;
            writeln!(summary, "  - [{title}]({dir}/{name})")?;
        }
        write_file(&source.join(dir).join("README.md"), index)?;
    }
    for page in files_below(&source)?.iter().filter(|path| is_page(path) && !path.ends_with("SUMMARY.md")) {
        let name = page.strip_prefix(&source)?.display();
        ensure!(summary.contains(&format!("]({name})")), "add {name} to docs/SUMMARY.md");
    }
    write_file(&source.join("SUMMARY.md"), summary)?;
    let (mdbook, lychee) = (MDBOOK.get(job)?, LYCHEE.get(job)?);
    job.run(Command::new(mdbook).arg("build").arg(&book).arg("--dest-dir").arg(&site))?;
    let options =
        ["--offline", "--no-progress", "--include-fragments", "--index-files=index.html", "--root-dir"];
    job.run(Command::new(lychee).args(options).arg(&site).arg(site.join("**/*.html")))?;
    Ok(StepOutcome::Passed(site.join("index.html").display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_outside_code_must_resolve_to_a_file_and_heading() {
        let text = "[`a`](a.md#b) `x[0](y)` [c](https://c)\n```\n[d](d.md)\n```\n";
        assert_eq!(local_links(text).collect::<Vec<_>>(), ["a.md#b"]);
        assert_eq!(anchor("etcd v3's `metrics`?"), "etcd-v3s-metrics");
        let resolves = |link| link_resolves(&root().join("docs/tls.md"), link);
        assert_eq!(
            ["#tls", "../README.md#quorate", "#none", "none.md"].map(resolves),
            [true, true, false, false]
        );
    }
}
