# Reads coverage in the format of lcov. Prints the share of reached lines for each crate, and writes two more lists into
# the directory `reports`: the same for each file, and the ranges of lines that nothing has reached.
BEGIN { FS = "[:,]" }

/^SF:/ {
    file = crate = substr($0, length("SF:" root "/") + 1)
    sub(/\/src\/.*/, "", crate)
    tests = start_of_tests(file)
}

/^DA:/ && $2 < tests {
    lines[file]++
    lines[crate]++
    if ($3 > 0) {
        end_range()
        next
    }

    missed[file]++
    missed[crate]++
    if (size++ == 0) first = $2
    last = $2
}

/^end_of_record/ { end_range() }

END {
    for (name in lines) {
        row = sprintf("%6d of %6d lines missed, %5.1f %% reached: %s", missed[name], lines[name], 100 - 100 * missed[name] / lines[name], name)
        if (name ~ /\.rs$/) print row > (reports "/files.txt")
        else print row
    }
}

function end_range() {
    if (size) printf "%4d %s:%d-%d\n", size, file, first, last > (reports "/unreached.txt")
    size = 0
}

# Returns the number of the line that begins a file's unit tests, or that follows its last line.
function start_of_tests(path, number, line) {
    for (number = 1; (getline line < path) > 0 && line !~ /^(pub[^ ]* )?mod tests \{/; number++);
    close(path)
    return number
}
