# The site of docs/: `make docs` builds it into site/, without internet.
site_name: Hearsay
site_description: Decentralized federated learning over a simulated radio, in your own PyTorch script, and on real sites
copyright: Apache License 2.0
strict: true  # a broken link ends the build
use_directory_urls: false  # pages also open from disk

theme:
  name: material
  font: false  # nothing comes from other hosts
  icon:
    logo: material/access-point-network
  features: [content.code.copy, navigation.tabs, navigation.top, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/weather-night, name: Dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/weather-sunny, name: Light mode}

plugins:
  - search
hooks: [docgen/site_files.py, docgen/formulas.py]
extra_css: [site.css]
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.arithmatex:  # finds the formulas that docgen/formulas.py typesets
      {generic: true, inline_syntax: [dollar], block_syntax: [dollar]}
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # anchors as on GitHub

# docgen/site_files.py makes the navigation from hearsay/manual/contents.py.
