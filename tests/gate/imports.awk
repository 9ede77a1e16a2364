# Reads all Rust files of one crate, named relative to its `src`. Prints the number of lines, and then "importer imported file"
# for the imports between its top modules. If one module holds most of the lines, the imports between its submodules are printed
# too, and so on. A module and its own submodules may use each other. Code under `#[cfg(test)]` or `#[cfg(any(test, ...))]` is
# left out. The files must be formatted by rustfmt.

FNR == 1 {
    module = FILENAME
    sub(/^\.\//, "", module)
    sub(/(^(lib|main)|\/mod)?\.rs$/, "", module)
    gsub(/\//, "::", module)
    test_end = statement = ""
}

# Skips an item for tests. It ends at the indentation of its attribute. Only a module of tests lasts to the end of the file.
test_end == "" && /^ *#\[cfg\((any\()?test[,)]/ {
    test_end = "^" substr($0, 1, index($0, "#") - 1) "([^ #/].*[;,}]|[]})];?)$"
    next
}
test_end != "" {
    if (/^(pub[^ ]* )?mod [a-z0-9_]+;/) is_test[join(module, substr($NF, 1, length($NF) - 1))]
    if (/^(pub[^ ]* )?mod [a-z_]*tests [{]/) test_end = "\n"
    if ($0 ~ test_end) test_end = ""
    next
}

{
    lines[module]++
    # A line after a backslash continues a string, even if it begins with "use".
    is_text = is_continued
    is_continued = /\\$/
    if (is_text) next
    sub(/\/\/.*/, "")
    statement = statement $0
    if (statement ~ /^ *(pub[^ ]* )?use /) {
        if (statement !~ /;/) next
        sub(/^ *(pub[^ ]* )?use /, "", statement)
        read_tree(statement)
    } else {
        for (; match(statement, /(crate|super)(::[A-Za-z0-9_]+)+/); statement = substr(statement, RSTART + RLENGTH))
            imports[module, absolute(substr(statement, RSTART, RLENGTH))] = FILENAME
    }
    statement = ""
}

# Records each path of a tree such as `crate::{a, b::{c, d}};`. Other modules may import it from this one, so it is an alias.
function read_tree(tree,    prefix, depth, name, delimiter) {
    gsub(/ as [A-Za-z0-9_]+| /, "", tree)
    for (depth = 0; match(tree, /[{},;]/); tree = substr(tree, RSTART + 1)) {
        name = substr(tree, 1, RSTART - 1)
        delimiter = substr(tree, RSTART, 1)
        if (delimiter == "{") {
            prefix[depth + 1] = prefix[depth] name
            depth++
        } else if (name != "") {
            path = absolute(prefix[depth] name)
            imports[module, path] = FILENAME
            sub(/.*::/, "", name)
            alias[join(module, name)] = path
        }
        if (delimiter == "}") depth--
    }
}

function absolute(path,    base) {
    base = sub(/^crate::/, "", path) ? "" : module
    sub(/^self::/, "", path)
    while (sub(/^super::/, "", path)) base = parent(base)
    return join(base, path)
}

function join(base, name) { return base == "" ? name : base "::" name }

# The result is shorter than any `path` that is not empty, so that each walk to the root ends.
function parent(path) { return sub(/::[^:]*$/, "", path) ? path : "" }

function is_in_test(path) { return path != "" && (path in is_test || is_in_test(parent(path))) }

# Returns the module that defines the item at `path`.
function defining(path,    hops) {
    while (path != "" && !(path in lines)) path = (path in alias && hops++ < 8) ? alias[path] : parent(path)
    return path
}

END {
    for (module in lines) {
        if (is_in_test(module)) continue
        size[""] += lines[module]
        for (path = module; path != ""; path = parent(path)) size[path] += lines[module]
    }
    print size[""]
    for (key in imports) {
        split(key, ends, SUBSEP)
        depth = split(ends[1], from, "::")
        split(defining(ends[2]), to, "::")
        common = ""
        for (i = 1; i <= depth && from[i] == to[i]; i++) common = join(common, from[i])
        if (i <= depth && i in to && to[i] != "" && 2 * size[common] > size[""] && !is_in_test(ends[1]))
            print join(common, from[i]), join(common, to[i]), imports[key]
    }
}
