# Runs the steps of scripts/test and records their results (see results.py). Sourced after shell.sh.
# shellcheck shell=bash

results() { PYTHONPATH=${root:?}/scripts python3 -m lib.gate.results "$@"; }

# record STATUS NAME [REASON]
record() { printf '%s\t%s\t%s\n' "$1" "${2//$'\n'/ }" "${3:-}" >>"$TEST_RESULTS"; }

# Runs a program, and terminates it after $TEST_TIMEOUT seconds.
bounded() { timeout --verbose --foreground --kill-after=60 "${TEST_TIMEOUT:-1200}" "$@"; }

# check_as NAME PROGRAM...: runs a program once, as one test. The step continues after a failure.
check_as() {
  echo "--- $1"
  if bounded "${@:2}"; then record passed "$1"; else record failed "$1" "exit status $?"; fi
}

check() { check_as "$*" "$@"; }

count_failures() { grep -c '^failed' "$TEST_RESULTS" || true; }

# runner COMMAND...: runs a command that records its own test results. If the command fails without recording a failure, one is
# recorded for it.
runner() {
  local before status=0
  before=$(count_failures)
  "$@" || status=$?
  ((status == 0 || $(count_failures) > before)) || record failed "$*" "exit status $status"
}

# nextest ARGUMENT...: runs cargo-nextest and records its results. Call it through `runner`.
nextest() {
  local log=$TEST_RESULTS.nextest status=0
  cargo nextest run --locked --config-file "$root/.config/nextest.toml" --no-fail-fast --retries 0 --color never "$@" 2>&1 |
    tee "$log" || status=$?
  results nextest "$log" && return $status
}

# run_step DIRECTORY STEP: calls the function step_STEP. Writes its log, results, duration and CPU time to DIRECTORY.
run_step() {
  local log=$1/$2 TIMEFORMAT='%0R s; CPU: %0U s user, %0S s system' status
  export TEST_RESULTS=$log.results
  # Running a step twice would overwrite its first result.
  [[ ! -e $TEST_RESULTS ]] || return 0
  : >"$TEST_RESULTS"
  printf '\n=== %s\n' "$2"
  # The step must not run as part of a condition, because bash would then ignore `set -e` inside it.
  set +e
  {
    time (
      set -e
      "step_${2//-/_}"
    ) 2>&1 | tee "$log"
    status=${PIPESTATUS[0]}
  } 2>"$log.time"
  set -e
  ((status == 0)) || record failed "$2" "the step aborted with exit status $status"
  if [[ -s $TEST_RESULTS && $(count_failures) == 0 ]]; then echo "${RESUME_STAMP:-}" >"$log.passed"; fi
}

# has_passed DIRECTORY STEP: succeeds if the step's last run has passed with the current $RESUME_STAMP.
has_passed() { [[ -n ${RESUME_STAMP:-} && $2 != setup && -f $1/$2.passed && $(<"$1/$2.passed") == "$RESUME_STAMP" ]]; }

# run_both DIRECTORY GROUP GROUP: a pipeline runs both concurrently and, unlike background jobs, stops on Ctrl-C.
run_both() { { run_group "$1" "$2" >&3 3>&- | run_group "$1" "$3" </dev/null 3>&-; } 3>&1; }

# run_group DIRECTORY GROUP: in a group such as `a,b+c`, the steps a and b run in order, while c runs concurrently. `/` and `&` are
# like `,` and `+` with a lower precedence: in `a/b+c&d`, a runs before b and c, and d runs alongside all three.
run_group() {
  local part
  case $2 in
    *'&'*) run_both "$1" "${2%%&*}" "${2#*&}" ;;
    */*) for part in ${2//\// }; do run_group "$1" "$part"; done ;;
    *+*) run_both "$1" "${2%%+*}" "${2#*+}" ;;
    *) for part in ${2//,/ }; do run_step "$1" "$part"; done ;;
  esac
}

# run_steps DIRECTORY GROUP...: runs the steps or groups in order, and prints the summary. With $RESUME_STAMP, a step that has
# passed with the same stamp keeps its results instead.
run_steps() {
  local logs=$1 all=${*:2} step group verdict report=() failed=() files=()
  mkdir -p "$logs"
  for step in ${all//[,+&\/]/ }; do
    if has_passed "$logs" "$step"; then echo "$step has already passed"; else rm -f "$logs/$step".{results,passed}; fi
  done
  for group in "${@:2}"; do run_group "$logs" "$group"; done
  for step in ${all//[,+&\/]/ }; do
    TEST_RESULTS=$logs/$step.results verdict=ok
    [[ " ${files[*]} " != *" $TEST_RESULTS "* ]] || continue
    files+=("$TEST_RESULTS")
    [[ -s $TEST_RESULTS && $(count_failures) == 0 ]] || verdict=FAILED failed+=("$step")
    report+=("$(printf '%-8s%s (%s)' "$verdict" "$step" "$(<"$logs/$step.time")")")
  done
  for step in "${failed[@]}"; do
    printf '\n=== end of %s\n' "$logs/$step"
    tail -n 15 "$logs/$step"
  done
  printf '\n=== summary (%d s)\n' $SECONDS
  printf '%s\n' "${report[@]}" ''
  results summary "${files[@]}"
}
