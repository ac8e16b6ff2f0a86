#!/usr/bin/env bash
# tsx exports `tsx/esm/api` for `require` too, but that build of `register` cannot find its own loader.
#
# It resolves ./esm/index.mjs against dist/esm/api/index.cjs instead of dist/. Worker threads on Node.js 20 need this
# call, because `--import tsx` registers the loader only in the main thread.
#
# Expected: "registered" from both builds.
# Seen:     ERR_MODULE_NOT_FOUND from the CommonJS build.
set -euo pipefail
tsx=${TSX:-4.23.15}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix . "tsx@$tsx" || exit 2

attempt='try { api.register(); console.log("registered"); } catch (error) { console.log(error.code); }'
echo "import * as api from 'tsx/esm/api'; $attempt" >register.mjs
echo "const api = require('tsx/esm/api'); $attempt" >register.cjs

echo "tsx $tsx, Node.js $(node --version)"
seen="import: $(node register.mjs); require: $(node register.cjs)"
echo "$seen"
[ "$seen" = "import: registered; require: ERR_MODULE_NOT_FOUND" ] || { echo "This has changed."; exit 1; }
