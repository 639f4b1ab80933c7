# shellcheck shell=bash
# What .ci/run and .ci/long share. Source it in the top directory.

ETCD_VERSION=v3.7.4
PYRIGHT_VERSION=1.1.414
PYTHON_VERSION=3.11
SLOWEST_IN_SUMMARY=3
cache=${XDG_CACHE_HOME:-$HOME/.cache}/etcray
work=$(mktemp -d) || exit
trap 'rm -rf "$work"' EXIT
mkdir "$work/costs"
declare -A background

export ETCRAY_TEST_NO_SKIPS=1 ETCRAY_TEST_FAILED_LIST=$work/failed-tests
# Or pytest would be compiled anew for every mutant, and Ray in every process of the stress test.
unset PYTHONDONTWRITEBYTECODE
export PYTEST_ADDOPTS="--durations=20 ${PYTEST_ADDOPTS:-}"

# stage NAME COMMAND... The summary is a file, so that stages in the background can add to it.
stage() {
    local name=$1 began=$SECONDS verdict=ok
    local -x ETCRAY_TEST_COSTS
    ETCRAY_TEST_COSTS=$(mktemp -p "$work/costs")
    shift
    echo "=== $name"
    "$@" || verdict=FAILED
    {
        printf '%-7s %4d s  %s\n' "$verdict" $((SECONDS - began)) "$name"
        slowest_tests "$ETCRAY_TEST_COSTS"
    } | tee -a "$work/summary"
}

# The third and fifth fields of a record (tests/costs.py) are a test's seconds and its name.
slowest_tests() {
    LC_ALL=C sort -t $'\t' -k 3,3nr "$1" |
        awk -F '\t' -v most=$SLOWEST_IN_SUMMARY 'NR <= most { printf "%20d s  %.130s\n", $3 + 0.5, $5 }'
}

# begin FUNCTION runs its stages beside the following ones; `finish FUNCTION` waits for it and prints its output.
begin() {
    "$1" >"$work/$1.log" 2>&1 &
    background[$1]=$!
}

finish() {
    wait "${background[$1]}" || echo "FAILED  $1 ended with status $?" >>"$work/summary"
    cat "$work/$1.log"
}

print_costs() {
    mkdir -p "$cache" && cp "$work/costs.tsv" "$cache/test-costs.tsv" && echo "all tests: $cache/test-costs.tsv"
    .venv/bin/python -m tests.costs "$work/costs.tsv"
}

conclude() {
    cat "$work"/costs/* >"$work/costs.tsv"
    [ ! -s "$work/costs.tsv" ] || stage "costs and count of the tests" print_costs
    echo "=== summary after $SECONDS s"
    cat "$work/summary"
    [ ! -e "$ETCRAY_TEST_FAILED_LIST" ] || head -n 10 "$ETCRAY_TEST_FAILED_LIST" | cut -c 1-400
    grep -q ^FAILED "$work/summary"
    exit $(($? != 1))
}

pip_install() {
    .venv/bin/pip install -q --no-compile --root-user-action=ignore "$@"
}

apt_install() {
    local sudo=()
    [ $# -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || sudo=(sudo)
    # RUNLEVEL=1 keeps them from starting as services: tests start their own on free ports.
    "${sudo[@]}" apt-get update -qq &&
        "${sudo[@]}" env RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
            apt-get install -y -qq --no-install-recommends "$@"
}

install_packages() {
    local missing=() headers
    command -v etcd >/dev/null || missing+=(etcd-server)
    command -v etcdctl >/dev/null || missing+=(etcd-client)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v prometheus >/dev/null || missing+=(prometheus)
    command -v psql >/dev/null || missing+=(postgresql-client)
    command -v ip >/dev/null || missing+=(iproute2) # hosts in network namespaces
    command -v nft >/dev/null || missing+=(nftables) # and their firewalls
    command -v git >/dev/null || missing+=(git)     # the wheel is built from a repository
    command -v go >/dev/null || missing+=(golang-go) # fetches the toolchain that etcd asks for
    command -v systemd-analyze >/dev/null || missing+=(systemd) # checks the manual's unit file
    # The console: a browser for its tests, npm for its type checker and linter.
    command -v chromium-headless-shell chromium >/dev/null || missing+=(chromium-headless-shell)
    command -v npm >/dev/null || missing+=(npm)
    # The wheel's compiled modules, and two libraries that tests preload to record and delay writes.
    command -v gcc >/dev/null || missing+=(gcc libc6-dev)
    headers=$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))')
    [ -e "$headers/Python.h" ] || missing+=(python3-dev)
    apt_install "${missing[@]}"
}

# Debian has etcd 3.4. This also fetches the Go client that some tests run.
build_current_etcd() (
    out=$1
    mkdir "$work/etcd" && cd "$work/etcd" && go mod init tools || exit
    go get "go.etcd.io/etcd/"{server,etcdctl,etcdutl,client}"/v3@$ETCD_VERSION" 2>get.log || { cat get.log; exit 1; }
    go build -o "$out/etcd" go.etcd.io/etcd/server/v3 &&
        go build -o "$out/etcdctl" go.etcd.io/etcd/etcdctl/v3 &&
        go build -o "$out/etcdutl" go.etcd.io/etcd/etcdutl/v3
)

# Chooses the `python3` that makes .venv. conda-forge's, which Ray's images use, is built with profile-guided
# optimisation: it takes a quarter less CPU than a plain build, such as pyenv's.
choose_python() {
    local prefix=$cache/python-$PYTHON_VERSION
    if [ -e .venv/pyvenv.cfg ]; then
        PATH=$(sed -n 's/^home = //p' .venv/pyvenv.cfg):$PATH
    elif command -v micromamba >/dev/null; then
        [ -x "$prefix/bin/python3" ] || micromamba create --yes --quiet --prefix "$prefix" \
            --override-channels --channel conda-forge "python=$PYTHON_VERSION" || return
        PATH=$prefix/bin:$PATH
    else
        echo "micromamba is not installed, so the tests use this machine's Python, which may be slower"
    fi
    python3 -VV
}

install_programs() {
    local tools=$cache/etcd-$ETCD_VERSION pyright=$cache/pyright-$PYRIGHT_VERSION
    stage "Python" choose_python
    stage "Debian packages" install_packages
    [ -x "$tools/etcdutl" ] || stage "build etcd $ETCD_VERSION" build_current_etcd "$tools"
    [ -x "$pyright/node_modules/.bin/pyright" ] ||
        stage "install pyright" npm install --silent --no-save --prefix "$pyright" "pyright@$PYRIGHT_VERSION"
    # Last, so that tests which take any etcd get the one that most developers have.
    PATH=$PATH:$tools:$pyright/node_modules/.bin
}

# The .pth file has no effect once $work is removed.
speed_up_imports() {
    local packages
    packages=$(.venv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))') &&
        cp -r .ci/python "$work/python" && echo "$work/python" >"$packages/ci.pth"
    export OPENBLAS_NUM_THREADS=1 # NumPy's idle threads spin after each import
}

build_wheel() {
    .venv/bin/pip wheel -q --no-deps --no-build-isolation --wheel-dir "$work" . &&
        .venv/bin/pip install -q --no-deps --root-user-action=ignore --target "$work/wheel" "$work"/etcray-*.whl
}

# Runs a command with the wheel's packages ahead of the editable install, also in the processes that it starts.
on_wheel() {
    ETCRAY_TEST_WHEEL=$(echo "$work"/etcray-*.whl) PYTHONPATH=$work/wheel "$@"
}
