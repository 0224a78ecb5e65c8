# Runs the steps of scripts/test and records their results (see results.py). Sourced after shell.sh.
# shellcheck shell=bash

results() { PYTHONPATH=${root:?}/scripts python3 -m lib.gate.results "$@"; }

# record STATUS NAME [REASON]
record() { printf '%s\t%s\t%s\n' "$1" "$2" "${3:-}" >>"$TEST_RESULTS"; }

# Runs a program, and terminates it after $TEST_TIMEOUT seconds.
bounded() { timeout --verbose --foreground --kill-after=60 "${TEST_TIMEOUT:-1200}" "$@"; }

# check_as NAME PROGRAM...: runs a program once, as one test. The step continues after a failure.
check_as() {
  echo "--- $1"
  if bounded "${@:2}"; then record passed "$1"; else record failed "$1" "exit status $?"; fi
}

check() { check_as "$*" "$@"; }

count_failures() { grep -c '^failed' "$TEST_RESULTS" || true; }

# runner COMMAND...: runs a command that records its own tests. If it fails without recording why, that is one failed test.
runner() {
  local before status=0
  before=$(count_failures)
  "$@" || status=$?
  ((status == 0 || $(count_failures) > before)) || record failed "$*" "exit status $status"
}

# nextest ARGUMENT...: a command for `runner`.
nextest() {
  local log=$TEST_RESULTS.nextest status=0
  cargo nextest run --locked --config-file "$root/.config/nextest.toml" --no-fail-fast --retries 0 --color never "$@" 2>&1 |
    tee "$log" || status=$?
  results nextest "$log" && return $status
}

# run_steps DIRECTORY STEP...: calls the function step_STEP for each, logs to DIRECTORY, and prints the summary.
run_steps() {
  local logs=$1 step began status verdict report=() failed=() files=()
  mkdir -p "$logs"
  for step in "${@:2}"; do
    export TEST_RESULTS=$logs/$step.results
    # Running a step twice would overwrite its first result.
    [[ " ${files[*]} " != *" $TEST_RESULTS "* ]] || continue
    files+=("$TEST_RESULTS") began=$SECONDS verdict=ok
    : >"$TEST_RESULTS"
    printf '\n=== %s\n' "$step"
    # Not in a condition, where bash would ignore `set -e` inside the step.
    set +e
    (
      set -e
      "step_${step//-/_}"
    ) 2>&1 | tee "$logs/$step"
    status=${PIPESTATUS[0]}
    set -e
    ((status == 0)) || record failed "$step" "the step aborted with exit status $status"
    [[ -s $TEST_RESULTS && $(count_failures) == 0 ]] || verdict=FAILED failed+=("$step")
    report+=("$(printf '%-8s%s (%d s)' "$verdict" "$step" $((SECONDS - began)))")
  done
  for step in "${failed[@]}"; do
    printf '\n=== end of %s\n' "$logs/$step"
    tail -n 15 "$logs/$step"
  done
  printf '\n=== summary (%d s)\n' $SECONDS
  printf '%s\n' "${report[@]}" ''
  results summary "${files[@]}"
}
