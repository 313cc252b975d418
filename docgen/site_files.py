"""Hook of mkdocs: adds the navigation, the notebook, and the linked files outside docs/ to the site."""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

from docgen import notebook
from hearsay.manual.contents import LISTED, PARTS, REFERENCE

NOTEBOOK_PAGE = "study.md"


class TextFile(File):
    """A file outside docs/, which the site shows as plain text."""

    def is_documentation_page(self) -> bool:
        """Say no, even for Markdown: its links start in another folder."""
        return False


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Set config.nav, and extend the files of the site."""
    docs = Path(config.docs_dir)
    pages = files.documentation_pages()
    parts: dict[str, list[object]] = {title: [f"{name}.md" for name in PARTS[title]] for title in PARTS}
    parts[REFERENCE].append({"Example notebook": NOTEBOOK_PAGE})
    config.nav = [{title: entries} for title, entries in parts.items()]
    for page in pages:
        if _is_for_developers(page):
            page.inclusion = InclusionLevel.NOT_IN_NAV  # they are built, since guides link to them
    files.append(File.generated(config, NOTEBOOK_PAGE, content=notebook.as_markdown()))
    links = {
        (docs / page.src_uri).parent.joinpath(link).resolve()
        for page in pages
        for link in re.findall(r"\]\((\.\./[^)#]+)", page.content_string)
    }
    for path in sorted(path for path in links if path.exists() and not path.is_relative_to(docs)):
        name = path.relative_to(docs.parent).as_posix()
        file = TextFile.generated(
            config, f"../{name}", content=_text(path), inclusion=InclusionLevel.INCLUDED
        )
        file.dest_uri = f"{name}.txt"  # browsers show text, and save other files
        files.append(file)
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Let links to the notebook lead to its page, and keep the pages for developers out of the search."""
    if _is_for_developers(page.file):
        page.meta.update(search={"exclude": True}, hide=["navigation"])
    return markdown.replace(f"../examples/{notebook.FILE.name})", f"{NOTEBOOK_PAGE})")


def _is_for_developers(file: File) -> bool:
    return file.src_uri != NOTEBOOK_PAGE and file.src_uri.removesuffix(".md") not in LISTED


def _text(path: Path) -> str:
    """Return the text of a file, or of all files of a folder."""
    if path.is_file():
        return path.read_text(encoding="utf-8")
    return "\n\n".join(f"==> {file.name} <==\n{_text(file)}" for file in sorted(path.glob("*.*")))
