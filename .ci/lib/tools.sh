# shellcheck shell=bash
# Installs the programs that the steps need.

# Puts the program `$1` on the PATH of this step: the user's own, or conda-forge's if micromamba is installed.
find_or_install() {
    local prefix=$CARGO_TARGET_DIR/tools/$1
    PATH=$PATH:$prefix/bin
    command -v "$1" >/dev/null || micromamba create --yes --prefix "$prefix" --channel conda-forge "$1" >/dev/null 2>&1
}

apt_install() {
    if [ "${CI:-}" != true ]; then
        echo "missing: apt-get install $*" | tee -a "$TMPDIR/skipped"
        return 1
    fi
    (apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y "$@") >/dev/null 2>&1
}

# Installs the npm packages of tests/ui. Returns 1 on a machine without Node.js 26.
install_page_tools() {
    # Debian's version is too old.
    if ! has_node; then
        local prefix=$CARGO_TARGET_DIR/tools/nodejs
        PATH=$prefix/bin:$PATH
        has_node || micromamba create --yes --prefix "$prefix" --channel conda-forge 'nodejs>=26' >/dev/null 2>&1 || true
        hash -r
    fi
    if ! has_node; then
        require_in_ci "Node.js 26 is not installed, so the web page is not checked"
        return 1
    fi
    npm --prefix tests/ui ci --ignore-scripts --no-audit --no-fund || fail "the packages of tests/ui cannot be installed"
}

has_node() {
    node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null
}
