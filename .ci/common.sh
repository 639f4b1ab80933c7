# shellcheck shell=bash
# What .ci/run and .ci/long share. Source it in the top directory.

ETCD_VERSION=v3.7.4
cache=${XDG_CACHE_HOME:-$HOME/.cache}/etcray
work=$(mktemp -d) || exit
trap 'rm -rf "$work"' EXIT
summary=()
failed=0
declare -A background

export ETCRAY_TEST_NO_SKIPS=1 ETCRAY_TEST_FAILED_LIST=$work/failed-tests
export PYTEST_ADDOPTS="--durations=40 ${PYTEST_ADDOPTS:-}"

record() {
    local status=$1 seconds=$2 name=$3 verdict=ok
    [ "$status" = 0 ] || { verdict=FAILED; failed=1; }
    summary+=("$(printf '%-7s %4d s  %s' "$verdict" "$seconds" "$name")")
}

# stage NAME COMMAND...
stage() {
    local name=$1 began=$SECONDS
    shift
    echo "=== $name"
    "$@"
    record $? $((SECONDS - began)) "$name"
}

# begin NAME COMMAND... runs a stage beside the following ones; `finish NAME` waits for it and prints its output.
begin() {
    local name=$1 began=$SECONDS
    shift
    (
        "$@" >"$work/$name.log" 2>&1
        status=$?
        echo $((SECONDS - began)) >"$work/$name.seconds"
        exit $status
    ) &
    background[$name]=$!
}

finish() {
    wait "${background[$1]}"
    record $? "$(cat "$work/$1.seconds")" "$1"
    echo "=== $1"
    cat "$work/$1.log"
}

conclude() {
    echo "=== summary after $SECONDS s"
    printf '%s\n' "${summary[@]}"
    [ ! -e "$ETCRAY_TEST_FAILED_LIST" ] || head -n 10 "$ETCRAY_TEST_FAILED_LIST"
    exit $failed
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

install_programs() {
    local tools=$cache/etcd-$ETCD_VERSION
    stage "Debian packages" install_packages
    [ -x "$tools/etcdutl" ] || stage "build etcd $ETCD_VERSION" build_current_etcd "$tools"
    # Last, so that tests which take any etcd get the one that most developers have.
    PATH=$PATH:$tools
}

build_wheel() {
    .venv/bin/pip wheel -q --no-deps --no-build-isolation --wheel-dir "$work" . &&
        .venv/bin/pip install -q --no-deps --root-user-action=ignore --target "$work/wheel" "$work"/etcray-*.whl
}

# Runs a command with the wheel's packages ahead of the editable install, also in the processes that it starts.
on_wheel() {
    ETCRAY_TEST_WHEEL=$(echo "$work"/etcray-*.whl) PYTHONPATH=$work/wheel "$@"
}
