# shellcheck shell=bash
# What tests need beyond Cargo and a C compiler: Debian's packages, and Python's below target/. Plain ./test installs nothing.

readonly PYTHON="$TARGET/python/bin/python"
readonly PYTHON_PACKAGES=(
    "queen-mq==2.6.*" "rembus==0.8.*" "pytest==9.*" "pytest-xdist==3.*" "pytest-timeout==2.*" "openapi-spec-validator==0.*"
    "confluent-kafka==2.16.*" "kafka-python==3.0.*" "aiokafka==0.15.*" "crc32c==2.*" "pyyaml==6.*" "opentelemetry-sdk==1.*"
    "httptools==0.9.*" "msgspec==0.23.*" "flit_core==4.*"
)
# As in .python-version. The package rembus needs orjson, whose wheel for 3.15 needs a newer glibc than Debian 12 has.
readonly PYTHON_MINOR_MIN=14
readonly NODE_MAJOR_MIN=26

# Installs Debian packages, or says how.
install_debian() {
    local command=(apt-get install -y --no-install-recommends "$@") as_root=()
    command -v apt-get >/dev/null || fail "missing: $*; install them the way your system does"
    if [[ $(id -u) != 0 ]]; then
        sudo -n true 2>/dev/null || fail "missing: $*; run: sudo ${command[*]}"
        as_root=(sudo -n)
    fi
    say "installing $*"
    export DEBIAN_FRONTEND=noninteractive
    # The lists may be old or, in an image, not there at all.
    "${as_root[@]}" "${command[@]}" || {
        "${as_root[@]}" apt-get update
        "${as_root[@]}" "${command[@]}"
    } || fail "could not install $*; run: ${command[*]}"
}

# need_packages PACKAGE...: installs those of Debian's packages that are missing.
need_packages() {
    local missing=() package
    for package; do
        [[ $(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null) == installed ]] || missing+=("$package")
    done
    ((${#missing[@]} == 0)) || install_debian "${missing[@]}"
}

# Debian's Python and Node.js are too old, so they are the user's to install.
need_interpreters() {
    python3 -c "import ensurepip, sys; sys.exit(sys.version_info < (3, $PYTHON_MINOR_MIN))" 2>/dev/null ||
        fail "python3 has to be 3.$PYTHON_MINOR_MIN or newer, with venv and ensurepip; found: $(python3 --version 2>/dev/null || echo none)." \
            "With pyenv, run: pyenv install 3.$PYTHON_MINOR_MIN"
    node -e "process.exit(parseInt(process.versions.node) >= $NODE_MAJOR_MIN ? 0 : 1)" 2>/dev/null ||
        fail "node has to be $NODE_MAJOR_MIN or newer; found: $(node --version 2>/dev/null || echo none). Install it from https://nodejs.org"
    command -v npm >/dev/null || fail "npm is missing: it comes with Node.js from https://nodejs.org"
}

# need_debian TOOL...: the programs that ./test --all needs, and these.
need_debian() {
    local missing=() tool
    need_interpreters
    for tool; do command -v "$tool" >/dev/null || missing+=("$tool"); done
    command -v openssl >/dev/null || missing+=(openssl)
    command -v pgrep >/dev/null || missing+=(procps)
    command -v git >/dev/null || missing+=(git)
    command -v curl >/dev/null || missing+=(curl)
    command -v strace >/dev/null || missing+=(strace)
    command -v kcat >/dev/null || missing+=(kcat)
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(faketime)
    PATH="$PATH:/usr/sbin" command -v pgbouncer >/dev/null || missing+=(pgbouncer)
    PATH="$PATH:/usr/sbin" command -v haproxy >/dev/null || missing+=(haproxy)
    tests/postgres bin &>/dev/null || missing+=(postgresql)
    ((${#missing[@]} == 0)) || install_debian "${missing[@]}"
}

# The published Python clients in an environment of their own, made again when Python or the list of packages changes.
need_python() {
    local wanted
    wanted="$(python3 --version) ${PYTHON_PACKAGES[*]}"
    local works='import aiokafka, confluent_kafka, crc32c, flit_core, httptools, kafka, msgspec, openapi_spec_validator, opentelemetry.sdk.trace, pytest, pytest_timeout, queen, rembus, xdist, yaml; queen.Queen'
    has_tools "$TARGET/python" "$wanted" && "$PYTHON" -c "$works" 2>/dev/null && return
    say "installing ${PYTHON_PACKAGES[*]} below target/"
    python3 -m venv --clear "$TARGET/python"
    "$PYTHON" -m pip install --quiet --no-compile --disable-pip-version-check "${PYTHON_PACKAGES[@]}" ||
        fail "pip could not install ${PYTHON_PACKAGES[*]}"
    "$PYTHON" -c "$works" || fail "the published client does not import"
    echo "$wanted" >"$TARGET/python/installed"
}

# need_conda PREFIX PROGRAM PACKAGE...: installs packages of conda-forge, unless PREFIX/bin has the program.
need_conda() {
    local command=(micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:3}")
    [[ -x $1/bin/$2 ]] && return
    command -v micromamba >/dev/null ||
        fail "micromamba is missing, which installs ${*:3}: install it as https://mamba.readthedocs.io says, or put" \
            "their programs, such as $2, into $1/bin"
    say "installing ${*:3} below target/"
    "${command[@]}" || fail "could not install ${*:3}; run: ${command[*]}"
}

need_seaweedfs() {
    need_conda "$TARGET/seaweedfs" weed seaweedfs=4
}

# need_unpacked PROGRAM PACKAGE: unpacks a Debian package below target/, because installing it would start its service.
need_unpacked() {
    local root="$TARGET/tools/debian"
    [[ -x $root/$1 ]] && return
    say "unpacking $2 below target/"
    mkdir -p "$root"
    env -C "$root" apt-get download "$2" || fail "could not download $2; run: sudo apt-get update"
    dpkg-deb --extract "$root/$2"_*.deb "$root"
    rm "$root/$2"_*.deb
}

need_browser() {
    need_packages chromium
    "$PYTHON" -m pip install --quiet --disable-pip-version-check "playwright==1.*"
}

# Brokers of the published package keep their tables in a DuckLake, and would download its extension.
# They do not work with DuckDB 2. DuckDB 1 is kept apart, because it aborts the package's clients when Python 3.14 exits.
need_rembus_broker() {
    "$PYTHON" -m pip install --quiet --disable-pip-version-check --upgrade --target "$TARGET/python/rembus-broker" \
        duckdb==1.5.5 duckdb-extension-ducklake==1.5.5
}

# The modules need Go 1.27. A Go from 1.21 on fetches that toolchain itself, but Debian 12 has 1.19.
need_go() {
    command -v go >/dev/null && return
    need_conda "$TARGET/go" go go-nocgo
    PATH="$PATH:$TARGET/go/bin"
}

need_kafka_clients() {
    need_go
    tests/kafka/install || fail "could not install the Kafka clients"
}

# Tests call psql and python3 thousands of times. Debian's psql and pyenv's python3 are scripts that take longer to find
# the program than that takes to run.
shorten_path() {
    local psql links="$TARGET/tools/path"
    psql=$(tests/postgres bin)/psql
    mkdir -p "$links"
    if [[ -x $psql ]]; then ln -sf "$psql" "$links/psql"; fi
    PATH="$links:$TARGET/python/bin:$PATH"
    # Or each of them would compile its modules again.
    unset PYTHONDONTWRITEBYTECODE
    export PYTHONPYCACHEPREFIX="$TARGET/python/cache"
}

need_engine() {
    [[ -x $QUEEN_ENGINE ]] ||
        CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --debug --root "${QUEEN_ENGINE%/bin/*}" --version 1.3.0 queen-engine
}

# Builds the broker of each release from its commit, once, and the tests of the last one's Rust client. They share a directory,
# and so the build of their dependencies.
need_releases() {
    local release commit directory flags build="$TARGET/older/build"
    for release in "${RELEASES[@]}"; do
        commit=${release%:*} directory="$TARGET/older/${release%:*}" flags=(-p queen --locked --target-dir "$build")
        [[ -x $directory/queen ]] && continue
        git cat-file -e "$commit^{commit}" 2>/dev/null ||
            fail "this copy has no commit $commit, which an older broker is built from; in a shallow clone: git fetch --unshallow"
        say "building the broker of $commit"
        rm -rf "$directory"
        mkdir -p "$directory/source"
        # With the files' own times, Cargo would take the crates of the release before for these.
        git archive "$commit" | tar --extract --touch -C "$directory/source"
        if grep -q '^tier = ' "$directory/source/Cargo.toml"; then flags+=(--features tier); fi
        if [[ $release == "${RELEASES[-1]}" ]]; then
            cargo test --no-run --manifest-path "$directory/source/Cargo.toml" --locked --target-dir "$build" -p queen-client-tests --test client
            find "$build/debug" -type f -name 'client-*' -executable -exec mv {} "$directory/client-tests" ';'
        fi
        CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo build --manifest-path "$directory/source/Cargo.toml" "${flags[@]}"
        mv "$build/debug/queen" "$directory/queen"
        rm -rf "$directory/source"
    done
    rm -rf "$build"
}
