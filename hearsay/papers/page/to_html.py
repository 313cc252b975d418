"""Converts the Markdown of a page into one self-contained HTML file."""

import re
from base64 import b64encode
from html import escape
from pathlib import Path

from markdown_it import MarkdownIt

STYLE = """\
body { font: 16px/1.5 system-ui, sans-serif; color: #333 }
body { max-width: 62rem; margin: 2rem auto; padding: 0 1rem }
h1 { font-size: 1.6rem; line-height: 1.25 } h2 { font-size: 1.25rem; margin-top: 2.5rem }
table { border-collapse: collapse; font-size: .875rem; margin: 1rem 0; display: block; overflow-x: auto }
th, td { padding: .25rem .7rem; border-bottom: 1px solid #ddd; text-align: left; vertical-align: top }
th { border-bottom: 2px solid #777 }
img { max-width: 100% } p:has(img) + p { font-size: .875rem; color: #666 }
pre { background: #f6f6f6; padding: .8rem; overflow-x: auto; font-size: .8rem }
code { background: #f6f6f6 } summary { cursor: pointer; color: #0072B2 }
.supported { color: #00704f; font-weight: 600 } .contradicted { color: #c00000; font-weight: 600 }
.inconclusive { color: #8a6d00; font-weight: 600 }
"""


def to_html(markdown: str, title: str, folder: Path) -> str:
    """Return a page as HTML, with coloured verdicts, collapsed listings, and the PNG files of its folder."""

    def embed(source: re.Match[str]) -> str:
        data = b64encode((folder / source[1]).read_bytes()).decode()
        return f'<img src="data:image/png;base64,{data}"'

    body = MarkdownIt("commonmark", {"html": False}).enable("table").render(markdown)
    body = re.sub(r'<img src="([^"]+)"', embed, body)
    body = re.sub(r"<td>(supported|contradicted|inconclusive)</td>", r'<td class="\1">\1</td>', body)
    body = re.sub(r"<p>(.+):</p>\n<pre>", r"<details><summary>\1</summary><pre>", body)
    body = body.replace("</pre>", "</pre></details>")
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(title)}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n{body}</body>\n</html>\n"
    )
