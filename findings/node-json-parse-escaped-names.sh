#!/usr/bin/env bash
# In Node.js 24.16.0, the result of JSON.parse depends on what was parsed before. After an object
# whose second member is named by one backslash, a similar object with another escaped name gets the
# backslash as that name. Node.js 20.20.2 is correct. It is known as nodejs/node#63785.
#
# Expected: the names "id" and a tab character, in both versions.
# Seen:     "id" and a tab in 20.20.2, but "id" and a backslash in 24.16.0.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
program='
const roundTrip = (name) => JSON.parse(JSON.stringify({ id: 1, [name]: 2 }));
roundTrip("\\");
console.log(JSON.stringify(Object.keys(roundTrip("\t"))));'
package=node-linux-$(node -p process.arch)
npm install --silent --no-bin-links --prefix . "old@npm:$package@20.20.2" "new@npm:$package@24.16.0"
old=$(node_modules/old/bin/node -e "$program")
new=$(node_modules/new/bin/node -e "$program")
printf '20.20.2: %s\n24.16.0: %s\n' "$old" "$new"
[ "$old" = '["id","\t"]' ] && [ "$new" = '["id","\\"]' ]
