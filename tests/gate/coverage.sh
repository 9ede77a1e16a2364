# shellcheck shell=bash disable=SC2154
# The step `coverage`: which lines of the product the tests reach, including the daemons of the lab.

# Modules that only tests use.
test_modules='/(tests|stories|damage|mock|vectors|fuzz|deviate|session/half|carrier/src/measure)(/|\.rs)'

step_coverage() {
    local reports=$target/coverage name code=0 llvm pid running=()
    # Only the compiler's own version of LLVM reads its counters.
    llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    needs_root && from_conda llvm "llvm-tools=$llvm" || return
    rm -rf "$reports" && mkdir -m 1777 "$reports" || return

    # Only the workspace is compiled again. All processes of a program share one file of counters.
    export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/gate/instrument LLVM_PROFILE_FILE=$reports/%m%c.profraw
    step_build || return
    # Some scenarios run commands as another user.
    "$(built weft)" --version && chmod 666 "$reports"/*.profraw || return

    for name in ${WEFT_COVERAGE:-lab engines units simulator kernel}; do
        counted_step "$name" >"$reports/$name.log" 2>&1 &
        running+=($!)
    done
    for pid in "${running[@]}"; do wait "$pid" || code=1; done
    cat "$reports"/*.log
    report_coverage "$reports" || code=1

    # Later steps must build the plain programs again.
    rm -f "$work/built"
    return "$code"
}

# Runs a step as `tests/run full` does: without slow tests, and with priority for scenarios.
counted_step() {
    [[ $1 == lab || $1 == engines ]] || renice -n 10 "$BASHPID" >/dev/null
    mode='' "step_$1"
}

# Writes the reports for the counters in directory $1.
report_coverage() {
    local programs tools=$target/tools/llvm/bin
    mapfile -t programs < <(sed -n 's/^ *Running .* (\(.*\))$/\1/p' "$1"/*.log | grep -vE '/(weft_lab|lab_tool)-' | sort -u)
    programs+=("$(built weft)" "$(built weft-cni)" "$(built weft-netavark)")
    # A program that a test starts without an environment writes into its working directory.
    find . -maxdepth 3 -name target -prune -o -name 'default_*.profraw' -exec mv --target-directory "$1" {} +

    "$tools/llvm-profdata" merge --sparse --failure-mode=all "$1"/*.profraw --output "$1/merged" || return
    "$tools/llvm-cov" export --format=lcov --skip-functions --instr-profile "$1/merged" "${programs[@]/#/--object=}" \
        --ignore-filename-regex "$test_modules" --sources router dns lb cni >"$1/lcov.info" || return
    awk -v root="$PWD" -v reports="$1" -f tests/gate/coverage.awk "$1/lcov.info" | sort -rn | sed 's/^/coverage: /' || return
    sort -rn -o "$1/files.txt" "$1/files.txt" && sort -rn -o "$1/unreached.txt" "$1/unreached.txt" || return
    echo "coverage: for single files and lines, see files.txt, unreached.txt and lcov.info in $1"
}
