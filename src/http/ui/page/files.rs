files![
    "icon.svg", "index.html", "lib/api.js", "lib/bytes.js", "lib/diff.js", "lib/dom.js", "lib/drafts.js",
    "lib/format.js", "lib/frame.js", "lib/index.js", "lib/keys.js", "lib/live.js", "lib/query.js",
    "lib/route.js", "lib/session.js", "main.js", "parts/controls.js", "parts/dialog.js",
    "parts/difference.js", "parts/icons.js", "parts/index.js", "parts/text.js", "parts/value.js", "shell.js",
    "styles/base.css", "styles/controls.css", "styles/phone.css", "styles/shell.css", "styles/views.css",
    "types.js", "views/cluster/charts.js", "views/cluster/members.js", "views/history/changes.js",
    "views/history/edits.js", "views/history/revert.js", "views/keys/directory.js", "views/keys/editor.js",
    "views/keys/listing.js", "views/keys/node.js", "views/keys/tree.js", "views/locks.js", "views/login.js",
    "views/saving.js", "views/search.js", "views/settings.js", "views/verdict.js",
]
