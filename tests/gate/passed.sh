# shellcheck shell=bash disable=SC2154
# Remembers which steps of `tests/run long` have passed. $passed_steps/STEP has the digest of the code, and its commit.

passed_steps=$target/passed

# Prints a digest of all files except documents, including uncommitted changes.
code_digest() {
    git ls-files -z --cached --others --exclude-standard -- ':!docs' ':!*.md' | sort -zu |
        { xargs -0r sha256sum 2>/dev/null || true; } | sha256sum | cut -d ' ' -f 1
}

# Sets $tested_code for a long run of whole steps. Variables such as WEFT_SIM_SEEDS can leave out a part of a step.
identify_code() {
    local narrowing
    tested_code=''
    [[ -n $mode ]] && ((${#filters[@]} == 0)) || return 0

    narrowing=$(compgen -e WEFT_ | grep -vxE 'WEFT_(LAB_THREADS|TESTS_STRICT|VM_SECONDS)' | xargs)
    if [[ -n $narrowing ]]; then
        echo "note: this run neither uses nor saves results, because of: $narrowing"
    elif tested_commit=$(git describe --always --dirty --exclude '*' 2>/dev/null); then
        tested_code=$(code_digest)
    fi
}

passed_earlier() { [[ -n $tested_code ]] && grep -qs "^$tested_code " "$passed_steps/$1"; }

# Saves the result $2 of step $1.
remember() {
    [[ -n $tested_code && " ${remembered_steps[*]} " == *" $1 "* ]] || return 0
    if [[ $2 != ok ]]; then
        rm -f "$passed_steps/$1"
    elif [[ $(code_digest) == "$tested_code" ]]; then
        mkdir -p "$passed_steps" && echo "$tested_code $tested_commit" >"$passed_steps/$1"
    else
        echo "note: the code has changed during this run, so $1 must run again"
    fi
}

report_passed() {
    local name commit
    for name in "${remembered_steps[@]}"; do
        [[ -e $passed_steps/$name ]] || continue
        read -r _ commit <"$passed_steps/$name"
        passed_earlier "$name" || commit+=', with other code'
        printf '%-10s passed at %s\n' "$name" "$commit"
    done
}

# Prints the steps that have not passed with this code, and fails if there are any.
report_left() {
    local name left=()
    for name in "${remembered_steps[@]}"; do passed_earlier "$name" || left+=("$name"); done
    echo "left of long: ${left[*]:-nothing}"
    ((${#left[@]} == 0))
}
