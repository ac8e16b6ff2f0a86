#!/usr/bin/env bash
# Node.js's type stripper leaves `private` in front of a method whose name is `declare`.
#
# The class is valid TypeScript with only erasable syntax. The stripper reports no error, and its output is
# not JavaScript, so `node file.ts` ends with a SyntaxError. Node.js 26.15 contains this version of amaro.
#
# Expected: the modifier is removed, whatever the method's name.
# Seen:     it stays before `declare`, and is removed before an ordinary name.
set -euo pipefail
amaro=${AMARO:-1.3.0}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts "amaro@$amaro" || exit 2

seen=$(node -e '
  const { transformSync } = require("amaro");
  for (const name of ["create", "declare"]) {
    const { code } = transformSync(`class Queue { private ${name}(): void {} }`, { mode: "strip-only" });
    console.log(code.replace(/ +/g, " "));
  }
')

echo "amaro $amaro"
echo "$seen"
[ "$seen" = $'class Queue { create() {} }\nclass Queue { private declare() {} }' ] || { echo "This has changed."; exit 1; }
