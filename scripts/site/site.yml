# Zensical's settings. build_site.py copies them to target/site-build, and adds the navigation.
site_name: Leasehold
docs_dir: pages
site_dir: html
# site_links.py checks the links.
validation: false
theme:
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }
extra:
  polyfills: [iframe-worker/index.js]
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }
plugins:
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          paths: [../../clients/python/src]
          options:
            filters: ["!^_", "^__init__$"]
            members_order: source
            separate_signature: true
            show_overloads: false
            show_root_toc_entry: false
            show_signature_annotations: true
            show_attribute_values: false
            show_source: false
            signature_crossrefs: true
            summary: { classes: true, functions: true }
