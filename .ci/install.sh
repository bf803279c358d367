# shellcheck shell=bash
# Installs tools for the scripts beside this one, which source it from the top of the repository.
# A tool that cannot be installed fails its check: a skipped check would let CI pass untested.
tools=$PWD/target/ci
mkdir -p "$tools"
# The TypeScript SDK is tested with these. It allows 20.3, of which conda-forge has no build.
# shellcheck disable=SC2034
node_newest=26 node_oldest=20.5.1

not_installed() { # what
    echo "error: could not install $1" >&2
    return 1
}

apt_install() { # program, packages...
    command -v "$1" >/dev/null && return 0
    # Scripts run side by side, and apt refuses a second caller.
    # shellcheck disable=SC2016
    DEBIAN_FRONTEND=noninteractive flock "$tools/apt.lock" \
        sh -c '"$@" || { apt-get update -q; "$@"; }' sh apt-get install -y -q --no-install-recommends "${@:2}" \
        >>"$tools/apt.log" 2>&1 || not_installed "${*:2}: see $tools/apt.log"
}

conda_install() { # directory, a file that it then has, packages...
    [ -e "$1/$2" ] || micromamba create -y -q -p "$1" -c conda-forge "${@:3}" || not_installed "${*:3}"
}

install_dotnet() {
    command -v dotnet >/dev/null || conda_install "$tools/dotnet" lib/dotnet/dotnet dotnet-sdk=8
}

install_node() { # version
    conda_install "$tools/node-$1" bin/node "nodejs=$1"
}

# Puts conda-forge's build of a Rust release first on PATH.
use_rust() { # a name for it, version, targets...
    local targets=("${@:3}")
    conda_install "$tools/rust-$1" bin/cargo "rust=$2" "${targets[@]/#/rust-std-}" || return
    PATH=$tools/rust-$1/bin:$PATH
}
