# The cache of .ci/run: one target folder for all clones of this user, beside the guests and the minimal Debian of the tests.
# It keeps compiled dependencies and tool environments (xtask/src/tools.rs). It never keeps the code of another clone.

# The XDG Base Directory Specification says to ignore a relative path.
case ${XDG_CACHE_HOME:-} in
    /*) cache=$XDG_CACHE_HOME/sluice ;;
    *) cache=$HOME/.cache/sluice ;;
esac
# A run leaves about 9 GiB. Each new compiler and each new version of a dependency adds to that, because cargo deletes nothing.
CACHE_GIB_MAX=20

# Locks the cache with descriptor 9, and lets cargo build there.
open_cache() {
    local clone
    mkdir -p "$cache" && exec 9>"$cache/lock" || return
    if ! flock --nonblock 9; then
        echo "cache: waiting for another run of .ci/run that uses $cache" >&2
        flock 9 || return
    fi
    export CARGO_TARGET_DIR=$cache/target
    # A new clone at the same path has another inode, or another time of birth.
    clone=$(stat --format="%n %d %i %w" "$(pwd -P)") || return
    if [ "$clone" != "$(cat "$cache/clone" 2>/dev/null)" ]; then
        rm -f "$cache/clone" && remove_own_code && echo "$clone" >"$cache/clone" || return
    fi
    if [ "$(du --summarize --one-file-system --block-size=1G "$cache/" | cut -f1)" -gt $CACHE_GIB_MAX ]; then
        echo "cache: $cache has more than $CACHE_GIB_MAX GiB" >&2
        empty_cache
    fi
}

empty_cache() {
    echo "cache: emptying $cache" >&2
    # The marks first: an interrupted removal must not leave one beside half of its tool.
    find "$cache/" -maxdepth 5 -name made-from -delete || return
    find "$cache/" -mindepth 1 -maxdepth 1 ! -name lock ! -name clone -exec rm -rf --one-file-system {} +
}

# Removes all that was built from this project's packages. Cargo gives them the same file names in each clone, and compares only
# file times. So it would take the last clone's programs for those of a clone with older files.
remove_own_code() {
    local names units unit profile
    [ -d "$CARGO_TARGET_DIR" ] || return 0
    # The first name in a manifest is that of its package. Tests write packages named outside-FEATURE.
    names=$(find . -name target -prune -o -name Cargo.toml -exec grep -h -m1 '^name = ' {} + | cut -d'"' -f2 | paste -sd'|')
    [ -n "$names" ] || return 1
    # A failed search must fail the run, because it could leave the last clone's code in the cache.
    units=$(find "$CARGO_TARGET_DIR/" -maxdepth 5 -regextype posix-extended -regex ".*/\.fingerprint/($names|outside-.*)-[0-9a-f]{16}") || return
    while read -r unit; do
        [ -n "$unit" ] || continue
        profile=${unit%/.fingerprint/*}
        # Cargo builds a unit again if its fingerprint is missing. Its files have the same hash in their names.
        rm -rf "$unit" "$profile"/{build,deps}/*-"${unit##*-}"* || return
    done <<<"$units"
    # The Python environment has the last clone's package installed.
    rm -rf "$CARGO_TARGET_DIR"/python/environment/lib/*/site-packages/sluice{,-*}
}
