# shellcheck shell=bash
# Installs tools for the scripts beside this one, which source it from the top of the repository.
# A tool that cannot be installed fails its check: a skipped check would let CI pass untested.
tools=$PWD/target/ci
mkdir -p "$tools"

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

# Puts conda-forge's build of a Rust release first on PATH.
use_rust() { # a name for it, version, targets...
    local targets=("${@:3}")
    conda_install "$tools/rust-$1" bin/cargo "rust=$2" "${targets[@]/#/rust-std-}" || return
    PATH=$tools/rust-$1/bin:$PATH
}
