"""Hooks for MkDocs; see mkdocs.yml."""

import re

# Pygments does not know prompts such as "a#", and marks their lines as output (class "go").
COMMAND = re.compile(r'<span class="go">[a-z][a-z0-9]*# (?:.*\\</span>\n)*.*</span>')


def on_page_content(html, **_):
    """Sets commands, with their continuation lines, apart from their output."""
    return COMMAND.sub(lambda match: match[0].replace('class="go"', 'class="command"'), html)
