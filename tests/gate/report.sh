# shellcheck shell=bash disable=SC2154
# Runs a step of tests/run, and reports progress, failures and times. Steps run in several processes, so their state is in
# files: $work/running.STEP while one runs, and a line in $work/results afterwards.

# Seconds between two reports of progress.
progress_interval=30

clock() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

has_passed() { grep -q "^$1 ok " "$work/results"; }

# Prints the numbers of passed and failed tests in a log.
count_tests() { awk '/^test result:/ { passed += $4; failed += $6 } END { print passed + 0, failed + 0 }' "$1"; }

run_step() {
    local name=$1 start=$SECONDS log=$logs/$1.log result=ok passed failed
    : >"$log"
    : >"$work/running.$name"
    ("step_$name") >>"$log" 2>&1 || result=FAILED
    rm "$work/running.$name"
    read -r passed failed < <(count_tests "$log")
    if [[ $result == ok ]] && ((${#filters[@]} && passed == 0)); then
        echo "no test of $name matches: ${filters[*]}" >>"$log"
        result=FAILED
    fi
    # A step that fails outside of a test counts as one failure.
    [[ $result == ok ]] || failed=$((failed ? failed : 1))
    echo "$name $result $((SECONDS - start)) $passed $failed" >>"$work/results"
    remember "$name" "$result"
    [[ $result == ok ]] || report_failure "$log"
    grep -E '^(note: not checked|size: |coverage: )' "$log"
    echo "[$(clock "$SECONDS")] $name: $result"
}

# Prints the output of a log's failed tests, or else its end.
report_failure() {
    if grep -q '^failures:$' "$1"; then
        sed -n '/^failures:$/,/^test result:/p' "$1"
    else
        tail -n 80 "$1"
    fi
}

report_progress() {
    local marker name last count parts=()
    for marker in "$work"/running.*; do
        [[ -e $marker ]] || continue
        name=${marker##*.}
        last=$(tail -n 1 "$logs/$name.log" | sed 's/^ *//; s/ (.*//' | cut -c 1-50)
        count=$(grep -c '^test .* \.\.\. ' "$logs/$name.log") && [[ $last == test* ]] && last="$count tests done"
        parts+=("$name: ${last:-running}")
    done
    printf -v last '%s; ' "${parts[@]}"
    echo "[$(clock "$SECONDS")] ${last%; }"
}

# Prints the command that repeats the failed tests of a step, or the whole step. Steps with several rounds log the
# variables that select each one.
repeat_command() {
    awk -v command="tests/run ${mode:+$mode }$1" -v seed="${mode:+PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED }" '
        /^round: / && !names { round = substr($0, 8) " " }
        /^failures:$/ { listing = 1; next }
        /^test result:/ || /^---- / { listing = 0 }
        listing && /^    [A-Za-z0-9_:]+$/ { names = names " " $1 }
        END { print seed (names ? round command " --" names : command) }' "$logs/$1.log"
}

# Prints where each test of a log has failed, and the start of its message. CI services cut the middle of a long output.
report_panics() { grep -A 1 --no-group-separator "^thread '.* panicked at " "$1" | head -n 40 | cut -c 1-300; }

report_summary() {
    local name result seconds passed failed all_passed=0 all_failed=0
    for name in "${started[@]}"; do
        grep -q "^$name " "$work/results" || echo "$name KILLED 0 0 1" >>"$work/results"
    done
    printf '\n%-10s %-7s %6s %6s\n' step result time tests
    while read -r name result seconds passed failed; do
        printf '%-10s %-7s %6s %6s\n' "$name" "$result" "$(clock "$seconds")" "${passed/#0/-}"
        ((all_passed += passed, all_failed += failed))
    done <"$work/results"
    printf '%-10s %-7s %6s\n\n' total '' "$(clock "$SECONDS")"
    while read -r name result _; do
        [[ $result == ok ]] && continue
        report_panics "$logs/$name.log"
        echo "$name failed (${logs#"$PWD"/}/$name.log); to repeat it: $(repeat_command "$name")"
    done <"$work/results"
    for name in "${left_out[@]}"; do echo "left out: $name"; done
    [[ -z $tested_code ]] || report_left
    echo "$all_passed passed, $all_failed failed"
    ((all_failed == 0))
}
