"""Copies the manual into a folder for Zensical, and converts it from GitHub's Markdown to Python-Markdown.

Each source file or folder that a page links to becomes a page too, so the site needs no repository host.
"""

import json
import os
import re
import shutil
import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
#: These files are served unchanged.
ASSETS = (".png", ".svg", ".json")
#: The search covers the manual, without design notes and sources.
SEARCHED = re.compile(r"(docs/[\w-]+|(packaging/|clients/(python|typescript|rust|go)/|examples/(\w+/)?)README)\.md")
CODE_OR_LINK = re.compile(r"`[^`]*`|(?<=\]\()(?!\w+:)(?P<path>[^)#\s]+)")
LIST_ITEM = re.compile(r" *([-*]|\d{1,2}\.) +")


def staged(source: Path) -> Path:
    """Return the path that a file or folder has in the site."""
    if source.is_dir():
        return source / "README.md"
    # Zensical skips hidden files.
    visible = ROOT.joinpath(*(part.lstrip(".") for part in source.relative_to(ROOT).parts))
    return visible if source.suffix in (".md", *ASSETS) else visible.with_name(f"{visible.name}.md")


def markdown_of(source: Path) -> str:
    """Return a page, a source file or a folder's listing as Markdown."""
    title = f"# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        files = sorted(it.name for it in source.iterdir() if it.is_file())
        return title + "".join(f"- [`{name}`]({name})\n" for name in files)
    text = source.read_text(encoding="utf-8")
    return text if source.suffix == ".md" else f"{title}`````{source.suffix[1:]}\n{text}\n`````\n"


def convert_line(line: str, page: Path, linked: list[Path]) -> str:
    """Point a line's links at the staged files, and add their targets to `linked`."""

    def convert(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0].replace(r"\|", "|") if line.lstrip().startswith("|") else match[0]
        target = (page.parent / match["path"]).resolve()
        if not (target.exists() and target.is_relative_to(ROOT)):
            sys.exit(f"{page.relative_to(ROOT)}: broken link to {match['path']}")
        linked.append(target / "README.md" if (target / "README.md").exists() else target)
        return os.path.relpath(staged(target), page.parent)

    return CODE_OR_LINK.sub(convert, line)


def convert_page(source: Path, linked: list[Path]) -> str:
    """Return a staged page. Python-Markdown requires four spaces per list level, and blank lines around fences."""
    is_searched = SEARCHED.fullmatch(source.relative_to(ROOT).as_posix())
    lines = [] if is_searched else ["---", "search:", "  exclude: true", "---"]
    #: The column at which the content of each open list item begins.
    items: list[int] = []
    fence, has_blocks = "", False
    for original in markdown_of(source).splitlines():
        text = original.lstrip(" ")
        if text and not fence:
            items = [column for column in items if column <= len(original) - len(text)]
        line = "    " * len(items) + original[items[-1] :] if items and text else original
        if fence:
            fence = "" if text == fence else fence
            lines += [line] if fence else [line, ""]
        elif opening := re.match("```+", text):
            fence, has_blocks = opening[0], True
            lines += ["", line.partition(",")[0]]  # Without rustdoc's attributes, as in `rust,no_run`.
        elif re.fullmatch("#+ Details", text):
            lines.append("**Details**")  # So that search results show the title of the section.
        else:
            if item := LIST_ITEM.match(original):
                lines += [""] * has_blocks
                items.append(item.end())
            has_blocks = not item and (has_blocks or not text)
            lines.append(convert_line(line, staged(source), linked))
    return "\n".join(lines) + "\n"


def main(site: Path) -> None:
    """Stage the pages of the navigation, and everything that they link to."""
    settings = (HERE / "zensical.toml").read_text(encoding="utf-8")
    navigation = tomllib.loads(settings)["project"]["nav"]
    pages = [ROOT / it for it in re.findall(r'"([^"]+\.md)"', json.dumps(navigation))]
    if missing := sorted(it.name for it in ROOT.glob("docs/*.md") if it not in pages):
        sys.exit(f"add {', '.join(missing)} to the navigation in docs/site/zensical.toml")
    pending = [it if it.exists() else it.with_suffix("") for it in pages]
    while pending:
        source = pending.pop()
        copy = site / "pages" / staged(source).relative_to(ROOT)
        if not copy.exists():
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(source.read_bytes() if source.suffix in ASSETS else convert_page(source, pending).encode())
    shutil.copy(HERE / "style.css", site / "pages")
    if url := os.environ.get("SITE_URL"):
        settings = settings.replace("[project]", f"[project]\nsite_url = {json.dumps(url)}")
    (site / "zensical.toml").write_text(settings, encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
