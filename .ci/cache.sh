# The cache of .ci/run: one target folder for all clones of this user, beside the guests and the minimal Debian of the tests.
# It keeps compiled code and tool environments (xtask/src/tools.rs).
#
# Cargo compares only file times, so it would take the last clone's programs for those of a clone with older files. Each run
# therefore works in one copy of the sources, in which a file gets a new time exactly when its contents change.

# The XDG Base Directory Specification says to ignore a relative path.
case ${XDG_CACHE_HOME:-} in
    /*) cache=$XDG_CACHE_HOME/sluice ;;
    *) cache=$HOME/.cache/sluice ;;
esac
# A run leaves about 9 GiB. Each new compiler and each new version of a dependency adds to that, because cargo deletes nothing.
CACHE_GIB_MAX=20

# Locks the cache with descriptor 9, and lets cargo build there.
open_cache() {
    mkdir -p "$cache" && exec 9>"$cache/lock" || return
    if ! flock --nonblock 9; then
        echo "cache: waiting for another run of .ci/run that uses $cache" >&2
        flock 9 || return
    fi
    export CARGO_TARGET_DIR=$cache/target
    if [ "$(du --summarize --one-file-system --block-size=1G "$cache/" | cut -f1)" -gt $CACHE_GIB_MAX ]; then
        echo "cache: $cache has more than $CACHE_GIB_MAX GiB" >&2
        empty_cache
    fi
}

empty_cache() {
    echo "cache: emptying $cache" >&2
    # The marks first: an interrupted removal must not leave one beside half of its tool.
    find "$cache/" -maxdepth 5 -name made-from -delete || return
    # The copy stays, because the run can be in it.
    find "$cache/" -mindepth 1 -maxdepth 1 ! -name lock ! -name copy -exec rm -rf --one-file-system {} +
}

# Makes the copy equal to the clone in the current folder, and changes into it.
enter_copy() {
    local copy=$cache/copy/sluice lists=$cache/copy/lists
    mkdir -p "$copy" "$lists" && ln -sfn "$(realpath -m ../shared)" "$cache/copy/shared" || return

    # Git also lists a tracked file that was deleted, but that name then comes twice.
    { git ls-files -z --cached --others --exclude-standard --deduplicate && git ls-files -z --deleted &&
        find .git ! -type d -print0; } | LC_ALL=C sort -z | uniq -zu >"$lists/names" || return
    describe_files "$lists/names" >"$lists/wanted" || return

    (
        cd "$copy" && find . ! -type d -printf '%P\0' >"$lists/copied" || exit
        describe_files "$lists/copied" | LC_ALL=C comm -z -23 - "$lists/wanted" | cut -zf2- | xargs -0r rm -f -- || exit
        find . -mindepth 1 -type d -empty -delete
    ) || return

    # Git needs some of its empty folders.
    find .git -type d -print0 >>"$lists/names" || return
    tar --create --no-recursion --null --files-from="$lists/names" |
        tar --extract --directory="$copy" --skip-old-files --touch --same-permissions --no-same-owner || return

    # The Python environment has the last clone's package installed.
    rm -rf "$CARGO_TARGET_DIR"/python/environment/lib/*/site-packages/sluice{,-*} && cd "$copy"
}

# Prints the mode and the checksum of each file in the list $1, as sorted records of a value, a tab and the name.
describe_files() {
    { xargs -0r -a "$1" sh -c 'find "$@" -maxdepth 0 -printf "%M %l\t%p\0"' sh &&
        xargs -0r -a "$1" sh -c 'find "$@" -maxdepth 0 -type f -exec b2sum --zero {} +' sh | sed -z 's/  /\t/'; } |
        LC_ALL=C sort -z
}
