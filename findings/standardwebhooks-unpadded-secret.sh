#!/usr/bin/env bash
# The libraries of Standard Webhooks disagree about a secret without padding.
#
# Expected: both libraries derive the same key from a secret, or both reject it.
# Seen:     Python accepts base64 without padding, and JavaScript rejects it. From base64url, as
#           secrets.token_urlsafe returns it, Python silently drops "-" and "_", and gets another key.
set -euo pipefail
version=${STANDARDWEBHOOKS:-1.4.2}

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --silent --ignore-scripts --prefix . "standardwebhooks@$version" || exit 2
python3 -m pip install --quiet --no-deps --target lib "standardwebhooks==$version" || exit 2

cat >show.cjs <<'JS'
const { Webhook } = require("standardwebhooks");
try {
  console.log(`${new Webhook(process.argv[2]).key.length} bytes`);
} catch {
  console.log("rejected");
}
JS
show='import sys, standardwebhooks as s; print(len(s.Webhook(sys.argv[1])._whsecret), "bytes")'

# Both encode 32 bytes.
seen=$(for secret in QbfE2M9cSxCIp1xc/8+CmB1Pe2ZAWTPYkq6uk4V4GQM QbfE2M9cSxCIp1xc_8-CmB1Pe2ZAW-PYkq6uk4V4G_M; do
  echo "JavaScript: $(node show.cjs "$secret"), Python: $(PYTHONPATH=lib python3 -c "$show" "$secret")"
done)
echo "$seen"
[ "$seen" = "JavaScript: rejected, Python: 32 bytes
JavaScript: rejected, Python: 29 bytes" ] || { echo "This has changed."; exit 1; }
