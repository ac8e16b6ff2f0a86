#!/usr/bin/env bash
# `biome migrate --write` marks a project's only configuration as nested if its name is .biome.json.
#
# It adds "root": false. Biome then ignores the file without a warning, so the next `check --write` formats
# the whole tree with the defaults. The same content is left alone under the name biome.json.
#
# Expected: both projects are still indented with spaces after the migration.
# Seen:     the one with .biome.json is indented with tabs.
set -euo pipefail
biome=${BIOME:-2.6.13}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix tool "@biomejs/biome@$biome" || exit 2

indentation() {
  printf 'if (a) {\nb();\n}\n' >code.js
  ../tool/node_modules/.bin/biome format --write code.js >/dev/null 2>&1
  if grep -q $'^\t' code.js; then echo tabs; else echo spaces; fi
}

seen=
for name in biome.json .biome.json; do
  mkdir "$dir/project-$name"
  cd "$dir/project-$name"
  echo '{ "formatter": { "indentStyle": "space" } }' >"$name"
  before=$(indentation)
  ../tool/node_modules/.bin/biome migrate --write >/dev/null
  seen+="$name: $before, then $(indentation); "
done

echo "Biome $biome"
echo "$seen"
[ "$seen" = "biome.json: spaces, then spaces; .biome.json: spaces, then tabs; " ] || { echo "This has changed."; exit 1; }
