# Brings stellar-core to the ledger before the first one, and runs it from there. The directory is the storage directory.
core=$1
conf=$2
# 0: the node begins after the latest checkpoint.
first=$3
unbuilt=$4
mark=$5
start_ledger=$6
# The file that "ledger reset" and "ledger take-back" leave.
reset=$7
# The keys whose state is outside this directory.
outside=$8
# SQLite's file. Empty for a database server.
database=$9
# A node at this hash has been rebuilt since the reset. It can be empty.
good_hash=${10}
# Has the first ledger of the last rebuild for damage. The same number later means that the node has given no ledger.
repaired=captive-core.repaired
# A rebuild downloads all buckets, so the node replays this many imported ledgers instead: three hours of the network. An estimate.
replay_max=2048

# In the node's format, so that the line keeps its level.
log() { printf '[start %s] %s\n' "$1" "$2" >&2; }
# Ends with the node's own words, and then ours. No rebuild helps, or none is allowed.
give_up() {
    printf '%s\n' "$info" >&2
    [ -z "$1" ] || log ERROR "$1"
    exit 1
}
# State outside this directory may be another node's.
rebuild_inside() {
    [ -z "$outside" ] && reason=$1 && return
    log WARNING "$1, but the node is not rebuilt: it has $outside outside storage_dir. Run \"$core new-db --conf $conf\" in $PWD"
    return 1
}

# The service's umask is for rings. The group can change the node's files only if it can write in this directory.
case $(ls -ld .) in
d????w*) ;;
*) umask go-w ;;
esac

# The node gives its downloads no time limit. curl reads only one such file, so the user's own follows our limits (curl(1), --config).
curlrc='connect-timeout = 30
speed-time = 30
speed-limit = 1'
for own in "${CURL_HOME:+$CURL_HOME/.curlrc}" "${XDG_CONFIG_HOME:+$XDG_CONFIG_HOME/curlrc}" "$HOME/.curlrc" "$HOME/.config/curlrc"; do
    [ -r "$own" ] && break
    own=/dev/null
done
export CURL_HOME="$PWD/captive-core.curl"
(umask 077 && mkdir -p "$CURL_HOME" && echo "$curlrc" | LC_ALL=C cat - "$own" >"$CURL_HOME/.curlrc") || exit

# A node refuses a configuration with a key that it does not know.
protocol=$("$core" version 3>&- 2>/dev/null | sed -n 's/^ *ledger protocol version: *\([0-9][0-9]*\).*$/\1/p' | head -n 1)
if [ -n "$protocol" ] && [ "$protocol" -lt 23 ] && grep -q "$mark\$" "$conf"; then
    log WARNING "the node has protocol $protocol: it writes no classic events, which need protocol 23"
    sed -i "/$mark\$/d" "$conf" || exit
fi

# Before the node runs: SQLite creates a missing file.
[ -e "$database" ] && has_file=true || has_file=false

# The database's last ledger. A failure may pass, for example while the last node still has the lock.
# Only the recorded texts of damage allow a rebuild: a missed one costs the operator one command, and a needless one costs hours.
# The host's errors come first, because they can end with such a text. An unreadable bucket ends like a damaged one.
# Without --console, a node with LOG_FILE_PATH writes its errors only to that file (getConfig in CommandLine.cpp).
failures=0
for try in 1 2 3; do
    info=$("$core" offline-info --conf "$conf" --console 3>&- 2>&1)
    code=$?
    have=$(printf '%s\n' "$info" | sed -n 's/^.*"num"[^0-9]*\([0-9][0-9]*\).*$/\1/p' | head -n 1)
    case $have:$info in
    [0-9]*) state=known ;;
    *"Failed to parse '"* | *"is newer than application schema"*) give_up ;;
    *"disk is full"* | *"No space left on device"* | *"Disk quota exceeded"*) give_up ;;
    *"Permission denied"* | *"Operation not permitted"* | *"Read-only file system"*) give_up ;;
    *"unable to open database file"* | *"attempt to write a readonly database"* | *"failed to open XDR file"*) give_up ;;
    *"unable to flock file"* | *"database is locked"* | *"Cannot establish connection"*) state=blocked ;;
    *"Cannot allocate memory"* | *bad_alloc* | *"out of memory"*) state=blocked ;;
    *"Too many open files"* | *"Resource temporarily unavailable"*) state=blocked ;;
    *"disk I/O error"* | *"Input/output error"*) state=blocked ;;
    *"does not match previous NETWORK_PASSPHRASE"*) state=foreign ;;
    # The node says this after any failure of one query (getVersion in Database.cpp).
    *"No DB schema version found"*) $has_file && state=damaged || state=missing ;;
    *"file is not a database"* | *"database disk image is malformed"*) state=damaged ;;
    *"Could not load ledger header from database"* | *"last known ledger does not agree with HAS"*) state=damaged ;;
    # The last two are assertions, after an empty bucket and after one that cannot be indexed.
    *"Bucket directory is corrupt"* | *"exception: lsle"* | *"exception: mApp.isStopping()"*) state=damaged ;;
    *) state=refused ;;
    esac
    # Codes from 126 on are a program that did not start, or a signal. They prove no damage.
    case $state in damaged | refused) [ $code -gt 0 ] && [ $code -lt 126 ] || state=failed ;; esac
    [ $state = damaged ] && failures=$((failures + 1))
    case $state in missing | damaged | refused | failed) [ -e "$unbuilt" ] && state=unbuilt ;; esac
    case $state in blocked | damaged | refused | failed) ;; *) break ;; esac
    last=$(printf '%s\n' "$info" | tail -n 3 | tr '\n' ' ' | cut -c 1-400)
    log WARNING "offline-info named no ledger (try $try of 3, exit code $code): $last"
    [ "$try" -lt 3 ] && sleep 1
done
[ $state = known ] && [ -n "$good_hash" ] && case $info in *"$good_hash"*) rm -f "$reset" ;; esac

reason=
if [ $state = blocked ]; then
    give_up
elif [ $state = refused ]; then
    give_up "its state is kept, because this is no known sign of damage"
elif [ $state = unbuilt ]; then
    reason="its database was never complete"
elif [ $state = missing ]; then
    reason="it has no database"
elif [ $state = known ] && [ "$have" -le 1 ]; then
    reason="its database has no ledger"
elif [ $state = known ] && [ "$first" -gt 0 ] && [ "$have" -ge "$first" ]; then
    reason="its database is at ledger $have, but ledger $first is needed next"
    rm -f $repaired
elif [ -e "$reset" ] && rebuild_inside "ledgers were reset or taken back"; then
    rm -f $repaired
elif [ $state = foreign ]; then
    give_up
elif [ $failures -eq 3 ]; then
    damaged="its database or buckets are damaged"
    rebuild_inside "$damaged" || give_up "$damaged, and are not all inside storage_dir: delete them to rebuild the node"
    [ "$(cat $repaired 2>/dev/null)" = "$first" ] &&
        give_up "$damaged again, and the last rebuild gave no ledger: check the disk, then delete storage_dir"
    : >"$unbuilt" && echo "$first" >$repaired || exit
elif [ $state = damaged ] || [ $state = failed ]; then
    log WARNING "the node is not rebuilt, because these failures prove no damage"
elif [ "$first" -eq 0 ]; then
    rebuild_inside "its database is at ledger $have, and no ledger is stored"
elif [ $((start_ledger - have)) -gt 64 ]; then
    # A catchup can replay a checkpoint of 64 ledgers too, so a rebuild for fewer saves nothing.
    reason="its database is at ledger $have, and start_ledger = $start_ledger skips the replay from there"
elif [ $((first - 1 - have)) -gt $replay_max ]; then
    rebuild_inside "its database is at ledger $have, and the ledgers up to $((first - 1)) are stored"
fi

# Neither command writes meta. A catchup to N/0 applies only buckets. Ledgers 1 and 2 need no catchup.
if [ -n "$reason" ]; then
    goal="ledger $first"
    [ "$first" -eq 0 ] && goal="the latest checkpoint"
    if [ $state = unbuilt ] && ! $has_file; then
        log INFO "the node is built for $goal (new-db, catchup)"
    else
        log WARNING "the node is rebuilt for $goal (new-db, catchup): $reason"
    fi
    : >"$unbuilt" || exit
    # new-db opens both old databases first, and fails on a damaged one. Database::getMiscDBName names the second.
    if [ -z "$outside" ] && { [ $failures -gt 0 ] || [ $state = unbuilt ] || ! $has_file; }; then
        case ${database##*/} in
        *.*) misc=${database%.*}-misc.${database##*.} ;;
        *) misc=$database-misc.db ;;
        esac
        for file in "$misc" "$database"; do
            rm -f -- "$file-wal" "$file-shm" "$file" || exit
        done
    fi
    "$core" new-db --conf "$conf" --console 3>&- || exit
    if [ "$first" -gt 2 ]; then
        "$core" catchup "$((first - 1))/0" --conf "$conf" --console 3>&- >/dev/null || exit
    fi
fi
rm -f "$unbuilt" "$reset"
exec "$core" run --conf "$conf" --console --metadata-output-stream fd:3
