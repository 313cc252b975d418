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

nav:  # docgen/site_files.py adds the pages of decisions/, and makes study.md of examples/study.ipynb
  - Getting started:
      - Overview: README.md
      - install.md
      - tutorial.md
      - scripts.md
      - migrating.md
      - fleet.md
      - site-policy.md
      - secure-aggregation.md
      - site-models.md
      - data-protection.md
      - upgrading.md
      - faq.md
  - How-to guides:
      - Data and models:
          - data.md
          - tables.md
          - validation.md
          - encoders.md
          - sensors.md
          - sites.md
          - consortium.md
          - dictionary.md
          - models.md
          - language.md
          - components.md
          - channels.md
      - Experiments:
          - studies.md
          - python.md
          - "Example notebook": study.md
          - dashboard.md
          - profiles.md
          - topology.md
          - traces.md
          - budgets.md
          - policies.md
          - robustness.md
          - privacy.md
      - Deployment:
          - failures.md
          - hosts.md
          - workers.md
          - networks.md
          - metered.md
          - slow-links.md
          - monitoring.md
          - no-coordinator.md
          - docker.md
          - clusters.md
          - bench.md
          - troubleshooting.md
  - Concepts:
      - concepts.md
      - radio.md
      - access.md
      - methods.md
      - aggregation.md
      - compression.md
      - theory.md
  - Reference:
      - experiment.md
      - settings.md
      - combinations.md
      - commands.md
      - api.md
      - run-folder.md
      - bench-reference.md
      - Detailed rules:
          - rules/radio.md
          - rules/training.md
          - rules/deployment.md
      - glossary.md
      - speed.md
      - gpus.md
      - large-models.md
      - learning.md
      - Claims of the papers:
          - papers/adaptive-dfl.md
          - papers/digital-analog-dfl.md
          - papers/deepseek-v3.md
          - papers/deepseek-r1.md
  - Developers:
      - developers/architecture.md
      - developers/wire.md
      - developers/radio.md
      - developers/training.md
      - developers/deployment.md
      - developers/simulation.md
      - developers/ns3.md
      - developers/inputs.md
      - developers/events.md
      - developers/runtime.md
      - developers/fault-simulation.md
      - developers/methods.md
      - developers/phases.md
      - developers/benchmarks.md
