# Shared by .ci/run and .ci/nightly: runs stages and sums their results.

passed=0
failed=0
skipped=0
scratch=$(mktemp -d)
recap=$scratch/recap
background=()
trap 'rm -rf "$scratch"' EXIT

# stage <seconds> <command ...>
# Runs the command, kills it after the timeout, and returns 1 if it failed. If the command prints
# `N passed, N failed[, N skipped]`, those numbers are added to the totals. Otherwise the stage
# counts as one test. A nonzero exit code always counts as at least one failure.
stage() {
  local seconds=$1 begin=$SECONDS
  shift
  printf '\n== %s\n' "$*"
  timeout --kill-after=10 "$seconds" "$@" 2>&1 </dev/null | tee "$scratch/output"
  count "${PIPESTATUS[0]}" $((SECONDS - begin)) "$scratch/output" "$*"
}

# background_stage <seconds> <command ...>
# Like `stage`, but runs at the lowest priority in the idle time of the later
# stages. Use it only for commands whose results do not depend on time. `finish` waits for it.
background_stage() {
  local seconds=$1 begin=$SECONDS output=$scratch/background-${#background[@]}
  shift
  background+=("$*")
  {
    timeout --kill-after=10 "$seconds" nice -n 19 "$@" >"$output" 2>&1 </dev/null
    echo "$? $((SECONDS - begin))" >"$output.exit"
  } &
}

# count <exit code> <seconds> <output file> <name>
count() {
  local code=$1 seconds=$2 output=$3 name=$4 line good bad skips=0
  line=$(grep -aoE '^[0-9]+ passed, [0-9]+ failed(, [0-9]+ skipped)?' "$output" | tail -n 1)
  if [ -n "$line" ]; then
    read -r good _ bad _ skips _ <<<"$line"
  else
    good=$((code == 0))
    bad=0
  fi
  if [ "$code" -ne 0 ] && [ "$bad" -eq 0 ]; then bad=1; fi
  {
    printf '%5d s  %s\n' "$seconds" "$name"
    if [ "$code" -eq 124 ] || [ "$code" -eq 137 ]; then echo "failed: killed after its timeout"; fi
    grep -aE '^(skipped|failed): |^  \| | fails: ' "$output" | cut -c 1-300 | head -n 80
    if [ "$bad" -ne 0 ] && [ -z "$line" ]; then tail -n 20 "$output" | cut -c 1-300; fi
  } >>"$recap"
  passed=$((passed + good))
  failed=$((failed + bad))
  skipped=$((skipped + ${skips:-0}))
  [ "$bad" -eq 0 ]
}

# Prints each stage's duration, skips and failures with their errors, then the totals, and exits.
finish() {
  local i code seconds
  wait
  for i in "${!background[@]}"; do
    printf '\n== %s\n' "${background[i]}"
    cat "$scratch/background-$i"
    read -r code seconds <"$scratch/background-$i.exit"
    count "$code" "$seconds" "$scratch/background-$i" "${background[i]}"
  done
  printf '\n== Summary\n'
  cat "$recap"
  printf '\n%s passed, %s failed, %s skipped\n' "$passed" "$failed" "$skipped"
  exit $((failed > 0))
}

# Debian installs the server programs of PostgreSQL, and for other users than root also nginx and
# mkfs, outside PATH. .ci/install-tools puts Helm into the user's cache.
add_tools_to_path() {
  local folder
  for folder in /usr/sbin /sbin /usr/lib/postgresql/*/bin; do PATH="$PATH:$folder"; done
  PATH="$PATH:${XDG_CACHE_HOME:-$HOME/.cache}/quorumq-tools/bin"
}
