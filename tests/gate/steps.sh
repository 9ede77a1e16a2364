# shellcheck shell=bash disable=SC2154
# The steps of tests/run. Each runs in a process of its own. $mode is `long` or empty, and $filters selects tests.

# Every command builds the whole workspace: with other packages, features differ, and cargo compiles dependencies again.
workspace=(--locked --workspace)

# Debian packages, as packaging/need takes them.
compiler_packages=(cc:gcc /usr/include/stdio.h:libc6-dev)
kernel_packages=(nft:nftables ip:iproute2 ethtool:ethtool ping:iputils-ping sysctl:procps conntrack:conntrack iptables:iptables)
host_packages=("${kernel_packages[@]}" curl:curl dig:dnsutils tcpdump:tcpdump nsenter:util-linux busybox-static)
wireguard_packages=(wg-quick:wireguard-tools wireguard-go:wireguard-go)
engine_packages=(
    "${host_packages[@]}" "${wireguard_packages[@]}" mmdebstrap:mmdebstrap musl-gcc:musl-tools dnsmasq:dnsmasq-base ipset:ipset
    nginx:nginx-light haproxy:haproxy
)
server_packages=(sshd:openssh-server ssh:openssh-client sudo:sudo /lib/systemd/systemd:systemd dbus-daemon:dbus-daemon)
lab_packages=(
    "${host_packages[@]}" "${server_packages[@]}" podman:podman runc:runc /usr/lib/cni/loopback:containernetworking-plugins
    musl-gcc:musl-tools ufw:ufw firewalld:firewalld prometheus:prometheus nfcapd:nfdump haproxy:haproxy redis-server:redis-server
    "${wireguard_packages[@]}" bird:bird2 dnsmasq:dnsmasq-base zbarimg:zbar-tools
    mkfs.ext4:e2fsprogs ipset:ipset
)
declare -A app_packages=(
    [discovery]='serf avahi-daemon avahi-utils dbus libjgroups-java default-jre-headless cyclonedds-tools'
    [etcd]='etcd-server etcd-client' [haproxy]='haproxy nginx-light' [mariadb]=mariadb-server [nginx]=nginx-light
    [postgres]=postgresql [rabbitmq]='rabbitmq-server amqp-tools' [redis]='redis-server redis-sentinel'
    [sip]=sip-tester
)

# Topics of scenarios that have a step of their own. All others belong to the step `lab`.
separate_topics=(apps:: engines:: large::sessions overload:: packages:: protocol::python:: released:: stacks:: static_program:: ui::page:: unattended::)
# Topics with engines that test only weft's own decisions, which are the same with each version of an engine.
versionless_topics=(engines::apply:: engines::firewalls::generated:: engines::projects::{exposure,generated,layouts,placement,remote,replicas,stories}::)
# The simulator's test that plain tests/run includes.
first_seeds=clusters::seeds_0_to_9_keep_every_promise
# Virtual environment with the Python packages of tests/protocol.
venv=$target/tools/python
# Number of scenarios that run in parallel.
lab_threads=${WEFT_LAB_THREADS:-6}

# Prints the tests that this run leaves to `long`, one per line.
costly_tests() {
    [[ -z $mode && -z ${COSTS:-} ]] && ((${#filters[@]} == 0)) || return 0
    sed '/^#/d' tests/gate/costly.txt
}

# Runs `cargo test` with these arguments, for the tests that this run selects.
selected_tests() {
    local flags=("${filters[@]}")
    packaging/need "${compiler_packages[@]}" || return
    ((${#filters[@]})) || mapfile -t flags < <(echo --exact && echo "--skip=$first_seeds" && costly_tests | sed 's/^/--skip=/')
    cargo test "${workspace[@]}" ${COSTS:+--config "target.'cfg(all())'.runner = '$PWD/tests/gate/each'"} "$@" -- "${flags[@]}"
}

step_fmt() { cargo fmt --all --check; }

step_scripts() {
    packaging/need shellcheck:shellcheck git:git || return
    grep -rlE '^#!.*sh$' .ci examples packaging tests --exclude-dir=corpus | xargs shellcheck --external-sources || return
    tests/gate/test-passed && tests/page/check || return
    python_environment && cd tests/protocol || return
    "$venv/bin/ruff" check --no-cache && "$venv/bin/ruff" format --no-cache --diff || return
    "$venv/bin/python" -m mypy --strict --cache-dir "$venv/mypy-cache" .
}

step_fences() { tests/fences; }

step_clippy() {
    packaging/need "${compiler_packages[@]}" || return
    cargo clippy "${workspace[@]}" --all-targets -- -D warnings || return
    # --all-targets leaves out the targets that need root, and overrides --test.
    cargo clippy "${workspace[@]}" --test '*' -- -D warnings
}

step_docs() {
    packaging/need "${compiler_packages[@]}" || return
    RUSTDOCFLAGS='-D warnings' cargo doc "${workspace[@]}" --no-deps
}

# Builds only the programs that scenarios need, so that these can start while the other tests are compiled.
step_build() {
    local programs=(--bin weft --bin weft-cni --bin weft-netavark --bin lab-tool --test scenarios)
    packaging/need "${compiler_packages[@]}" || return
    cargo build "${workspace[@]}" "${programs[@]}" --message-format=json-render-diagnostics >"$work/built"
}

# Gets everything that `lab` and `engines` would download, while `build` runs.
step_download() { packaging/need "${lab_packages[@]}" "${engine_packages[@]}" && tests/engines bookworm; }

step_units() {
    selected_tests --no-fail-fast || return
    ((${#filters[@]})) || cargo test "${workspace[@]}" --test sim -- --exact "$first_seeds"
}

step_simulator() { selected_tests --test sim; }

# Runs the tests that need root but no daemon. Those that use private items are ignored tests of their crates.
step_kernel() {
    local code=0 targets=(kernel hostile queues quiet thread_mode two_hosts cli_as_root)
    needs_root && packaging/need "${compiler_packages[@]}" "${kernel_packages[@]}" || return
    cargo test "${workspace[@]}" --no-fail-fast "${targets[@]/#/--test=}" -- "${filters[@]}" || code=1
    cargo test "${workspace[@]}" --no-fail-fast --lib --bin weft -- --ignored "${filters[@]}" || code=1
    return "$code"
}

step_features() {
    local names name all
    names=$(grep '^[a-z]' tests/gate/quick.txt)
    needs_root && packaging/need "${host_packages[@]}" musl-gcc:musl-tools && all=$("$(built scenarios)" --list) || return
    for name in $names; do
        grep -qxF "$name: test" <<<"$all" || { echo "tests/gate/quick.txt: no such scenario: $name" && return 1; }
    done
    # Some traits of hosts need a firewall.
    WEFT_LAB_PROFILE=plain scenarios "$names" --test-threads "$lab_threads"
}

step_lab() {
    local flags=()
    [[ -z $mode ]] || flags=(--include-ignored --skip ::measure_)
    needs_root && packaging/need "${lab_packages[@]}" || return
    if [[ ${WEFT_LAB_PROFILE:-} =~ systemd|podman ]]; then engines_of bookworm || return; fi
    scenarios '' --test-threads "$lab_threads" "${separate_topics[@]/#/--skip=}" "${flags[@]}"
}

step_engines() {
    local suite suites=(bookworm) code=0 flags
    [[ -z $mode ]] || suites=(bookworm trixie sid)
    for suite in ${WEFT_ENGINES:-${suites[*]}}; do
        echo "round: WEFT_ENGINES=$suite"
        engines_of "$suite" || return
        # Each engine is a program of a hundred megabytes that waits for the disk.
        flags=(--test-threads 2 --skip packages::)
        [[ -z $mode ]] || flags+=(--include-ignored --skip ::measure_)
        [[ -z $mode || $suite == sid || -n ${WEFT_ENGINES:-} ]] || flags+=("${versionless_topics[@]/#/--skip=}")
        # Podman supports external network drivers since 4.5.
        [[ $suite != bookworm ]] || flags+=(--skip by_netavark)
        # Since 28, Docker has an nftables backend, and creates a container's namespace before it calls the driver.
        [[ $suite == sid ]] || flags+=(--skip by_nftables --skip since_docker_28)
        WEFT_ENGINES=$suite scenarios engines:: "${flags[@]}" || code=1
    done
    return "$code"
}

# Measures the CPU time of each test, and writes tests/gate/costly.txt again. With filters, the other tests keep their places.
step_costs() {
    local step
    [[ -z $mode ]] || { echo "run this step without long" && return 1; }
    packaging/need perf:linux-perf || return
    export COSTS=$work/costs
    ((${#filters[@]} == 0)) || sed '/^#/d; s/^/999 /' tests/gate/costly.txt >"$COSTS"
    for step in units simulator lab engines; do "step_$step" || return; done
    tests/gate/costly "$COSTS" >"$work/costly" && cp "$work/costly" tests/gate/costly.txt
}

# Runs the scenarios of Compose projects with a newer Compose than Debian has.
step_compose() {
    engines_of trixie && from_conda compose docker-compose=5 || return
    WEFT_LAB_COMPOSE=$(find "$target/tools/compose" -type f -name docker-compose -print -quit) WEFT_ENGINES=trixie \
        scenarios engines::projects:: --test-threads 2
}

# Runs all seeds that ever violated a guarantee, and new ones. The simulator prints the command that repeats a failed seed.
step_seeds() {
    packaging/need "${compiler_packages[@]}" || return
    cargo test --locked --profile sim -p weft-sim --test sim -- --ignored "${filters[@]}" || return
    # That has built the program too. `cargo run` would compile the core again, with other features.
    ((${#filters[@]})) || "$target/sim/weft-sim" --fresh "${WEFT_SIM_SEEDS:-5000}"
}

step_released() {
    needs_root && packaging/need "${compiler_packages[@]}" "${host_packages[@]}" "${wireguard_packages[@]}" && tests/released || return
    engines_of bookworm || return
    scenarios released:: --test-threads "$lab_threads"
}

step_protocol() {
    needs_root && packaging/need "${host_packages[@]}" && python_environment || return
    scenarios protocol::python:: --test-threads 2
}

step_apps() {
    local app apps packages code=0
    mapfile -t apps < <(printf '%s\n' "${!app_packages[@]}" | sort)
    for app in ${WEFT_APPS:-${apps[*]}}; do
        echo "round: WEFT_APPS=$app"
        read -ra packages <<<"${app_packages[$app]:?no such application; there are: ${apps[*]}}"
        needs_root && packaging/need "${host_packages[@]}" "${packages[@]}" || return
        scenarios "apps::$app" --nocapture --test-threads 2 || code=1
    done
    return "$code"
}

step_stacks() {
    local resolved
    engines_of trixie && packaging/need "${server_packages[@]}" keepalived:keepalived openssl:openssl strip:binutils || return
    packaging/need "${compiler_packages[@]}" && tests/released 0.7.0 || return
    from_conda stacks traefik=3 nomad kubernetes-{server,node,client}=1.34 etcd coredns cni-plugins || return
    # It is unpacked on a server of the lab. Installing it would change this machine's resolver.
    resolved=systemd-resolved=$(dpkg-query --show --showformat='${Version}' systemd)
    (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download "$resolved") || return
    mv "$work"/systemd-resolved_*.deb "$target/tools/systemd-resolved.deb" || return
    # It is only unpacked. Installed, it would serve this machine's port 80.
    (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download caddy) || return
    dpkg-deb --extract "$work"/caddy_*.deb "$target/tools/caddy" || return
    WEFT_ENGINES=trixie scenarios stacks:: --nocapture --test-threads 2
}

step_unattended() {
    needs_root && packaging/need "${host_packages[@]}" "${server_packages[@]}" || return
    packaging/need ansible-playbook:ansible-core python3-jsonschema || return
    # It is unpacked on a server of the lab. Installed, it would configure this machine at the next boot.
    (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download cloud-init) || return
    install -D -m 644 "$work"/cloud-init_*.deb "$target/tools/cloud-init.deb" || return
    scenarios unattended:: --test-threads 2
}

step_browser() {
    needs_root && packaging/need "${host_packages[@]}" "${wireguard_packages[@]}" || return
    packaging/need chromium:chromium chromedriver:chromium-driver "${server_packages[@]}" && engines_of bookworm || return
    scenarios ui::page:: --test-threads 2
}

step_packages() {
    local suite suites=(bookworm) code=0 flags
    [[ -z $mode ]] || suites=(bookworm trixie sid)
    for suite in ${WEFT_ENGINES:-${suites[*]}}; do
        echo "round: WEFT_ENGINES=$suite"
        engines_of "$suite" && packaging/need "${server_packages[@]}" || return
        flags=(--test-threads 2)
        [[ $suite != bookworm ]] || flags+=(--skip by_netavark)
        WEFT_ENGINES=$suite scenarios packages:: "${flags[@]}" || code=1
    done
    return "$code"
}

# Builds the real package, and runs it on a release with a newer C library.
step_static() {
    engines_of trixie && packaging/need "${compiler_packages[@]}" "${server_packages[@]}" || return
    local package
    builds_without_dpkg || return
    package=$(packaging/deb) && WEFT_PACKAGE=$package WEFT_ENGINES=trixie scenarios static_program::
}

# Builds the static program as on a distribution that lacks dpkg.
builds_without_dpkg() {
    mkdir "$work/bin" && ln -s /usr/bin/* "$work/bin" && ln -sf "$(command -v cargo)" "$(command -v rustc)" "$work/bin" || return
    rm -f "$work"/bin/dpkg* "$target/package/weft"
    PATH=$work/bin packaging/deb && "$target/package/weft" --version
}

# Runs the scenarios with host profiles once for each trait.
step_profiles() {
    local trait topics code=0
    engines_of bookworm && packaging/need "${lab_packages[@]}" && built scenarios >/dev/null || return
    topics=$(grep -l 'Lab::profiled' tests/lab/tests/scenarios/*.rs | sed 's#.*/##; s#\.rs$#::#')
    topics+=' external::all_kinds'
    for trait in ${WEFT_LAB_PROFILE:-$("$target/debug/lab-tool" profiles)}; do
        echo "round: WEFT_LAB_PROFILE=$trait"
        WEFT_LAB_PROFILE=$trait WEFT_LAB_PROFILED=$work/profiled \
            scenarios "$topics" --test-threads 4 "${separate_topics[@]/#/--skip=}" || code=1
        # Most scenarios of these topics use no profile, and would only repeat the first round.
        [[ ! -e $work/profiled ]] || topics=$(sort -u "$work/profiled")
    done
    return "$code"
}

# Runs a cluster of three dozen daemons. They need the whole machine, even with an optimized build.
step_large() {
    needs_root && packaging/need "${compiler_packages[@]}" "${host_packages[@]}" || return
    shipped_scenarios large::sessions
}

# Measures the traffic of up to a hundred daemons that are short of CPU time.
step_overload() {
    needs_root && packaging/need "${compiler_packages[@]}" "${host_packages[@]}" || return
    shipped_scenarios overload:: --nocapture --test-threads 1
}

step_vm() {
    local flag code=0
    export WEFT_VM_SECONDS=${WEFT_VM_SECONDS:-3600}
    needs_root && packaging/need "${compiler_packages[@]}" "${host_packages[@]}" || return
    packaging/need "${wireguard_packages[@]}" || return
    for flag in '' --over-esp --without-ipv6; do
        # Status 3: the filters select no scenario of this guest.
        tests/vm/run ${flag:+"$flag"} "${filters[@]}" || (($? == 3)) || code=1
    done
    return "$code"
}

step_booted() {
    local package old module code=0
    needs_root && packaging/need "${compiler_packages[@]}" "${host_packages[@]}" || return
    packaging/need qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap ssh:openssh-client mkfs.ext4:e2fsprogs || return
    tests/released 0.7.0 && package=$(packaging/deb) || return
    old=$(CARGO_TARGET_DIR=$work DPKG_DEB_COMPRESSOR_LEVEL=1 packaging/deb --built "$target/released/0.7.0") || return
    for module in ${WEFT_BOOTED:-apparmor selinux}; do
        echo "round: WEFT_BOOTED=$module"
        tests/booted/run "$module" "$package" "$old" || code=1
    done
    return "$code"
}

step_old_nft() {
    needs_root && packaging/need "${compiler_packages[@]}" "${kernel_packages[@]}" mmdebstrap:mmdebstrap || return
    cargo build "${workspace[@]}" --test kernel --message-format=json-render-diagnostics >"$work/built.kernel" || return
    tests/old-nft "$(program kernel "$work/built.kernel")" "${filters[@]}"
}

step_fuzz() { packaging/need "${compiler_packages[@]}" c++:g++ && tests/fuzz/run all "${WEFT_FUZZ_SECONDS:-120}"; }

step_arm64() { needs_root && packaging/need mmdebstrap:mmdebstrap && tests/arm64; }

step_twice() { packaging/need "${compiler_packages[@]}" && packaging/twice; }

step_licences() {
    local tools=$target/tools
    PATH=$tools/bin:$PATH
    if ! command -v cargo-deny >/dev/null; then
        # Without optimization it compiles in half the time, and it runs only for a second.
        CARGO_PROFILE_DEV_DEBUG=0 CARGO_TARGET_DIR=$tools/build cargo install --locked --debug --root "$tools" cargo-deny || return
        rm -rf "$tools/build"
    fi
    cargo deny --log-level error check licenses bans sources || return
    if [[ -n ${GITHUB_ACTIONS:-} ]]; then
        # This downloads the database of advisories, and fails without it. Other machines may not reach GitHub.
        cargo deny --log-level error check advisories
    elif compgen -G "${CARGO_HOME:-$HOME/.cargo}/advisory-db*/*" >/dev/null; then
        cargo deny --log-level error --offline check advisories
    else
        echo "note: not checked: security advisories; download their database from GitHub: cargo deny fetch"
    fi
}

step_workflows() {
    PATH=$target/tools/actionlint/bin:$PATH
    command -v actionlint >/dev/null || from_conda actionlint actionlint || return
    actionlint .github/workflows/*.yml
}

# Installs packages from conda-forge in target/tools/$1, unless they are there.
from_conda() {
    local prefix=$target/tools/$1
    [[ $(cat "$prefix/requested" 2>/dev/null) == "$*" ]] && return
    command -v micromamba >/dev/null || { echo "micromamba is missing; it installs: ${*:2}" && return 1; }
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "${@:2}" && echo "$*" >"$prefix/requested"
}

# Installs the packages of tests/protocol in $venv, unless they are there.
python_environment() {
    local requirements=tests/protocol/requirements.txt
    packaging/need python3-venv || return
    cmp --silent "$requirements" "$venv/requested" && return
    /usr/bin/python3 -m venv --clear "$venv" || return
    "$venv/bin/pip" install --quiet --requirement "$requirements" && cp "$requirements" "$venv/requested"
}

has_namespaces() { ((EUID == 0)) && unshare --net --mount true 2>/dev/null; }

needs_root() { ((EUID == 0)) || { echo "this step creates network namespaces: run it as root" && return 1; }; }

engines_of() { needs_root && packaging/need "${engine_packages[@]}" && tests/engines "$1"; }

# Prints the path of program $1 from cargo's messages in file $2.
program() { sed -n "s/.*\"name\":\"$1\".*\"executable\":\"\([^\"]*\)\".*/\1/p" "$2" | tail -n 1; }

# Prints the path of a program of the step `build`, which runs first if it has not yet.
built() {
    grep -qs '"reason":"build-finished","success":true' "$work/built" || step_build >&2 || return
    program "$1" "$work/built"
}

# Runs the scenarios of the topics in $1, or those that the user selected. Other arguments are for the test program.
scenarios() {
    local program topics names before code=0
    program=$(built scenarios) || return
    read -rd '' -a topics <<<"$1"
    ((${#filters[@]} == 0)) || topics=("${filters[@]}")
    before=$(leftovers)
    if [[ -n ${COSTS:-} ]]; then
        tests/gate/each "$program" "${@:2}" "${topics[@]}" || code=1
    else
        mapfile -t names < <("$program" --list "${@:2}" "${topics[@]}" | sed -n 's/: test$//p' | grep -vxFf <(costly_tests))
        # An empty list would select all tests.
        "$program" "${@:2}" --exact '' "${names[@]}" || code=1
    fi
    nothing_left "$before" && return "$code"
}

# Like `scenarios`, but with the optimized, static programs of the package.
shipped_scenarios() {
    local programs=$target/shipped tool
    tool=$(built lab-tool) && packaging/programs || return
    install -D -t "$programs" "$tool" "$target"/package/{weft,weft-cni,weft-netavark} || return
    WEFT_BIN_DIR=$programs scenarios "$@"
}

# Prints network namespaces and directories that nothing will remove: weft's namespaces without a daemon, and those of labs
# and demos whose process has ended.
leftovers() {
    local name owner
    for name in $(find /run/netns "${TMPDIR:-/tmp}" -maxdepth 1 -printf '%f\n' 2>/dev/null | sort); do
        owner=${name#weft-lab-} owner=${owner#weft-demo-} owner=${owner#wl-} owner=${owner#wdemo-} owner=${owner%%-*}
        if [[ $name =~ ^weft-[a-z0-9]{8}$ && -e /run/netns/$name ]]; then
            ip -n "$name" link show dev wu0 2>/dev/null | grep -q LOWER_UP || echo "$name"
        elif [[ $name =~ ^(weft-lab|weft-demo|wl|wdemo)-[0-9]+(-|$) && ! -e /proc/$owner ]]; then
            echo "$name"
        fi
    done
}

# Fails if something that was not there before ($1) stays for two minutes. Scenarios of another step stop their daemons too, but
# each only for a while.
nothing_left() {
    local left _
    left=$(comm -13 <(echo "$1") <(leftovers))
    for _ in {1..120}; do
        [[ -z $left ]] && return
        sleep 1
        left=$(comm -12 <(echo "$left") <(leftovers))
    done
    echo "left behind: $left"
    return 1
}
