# The stand-in for stellar-core writes to its folder and to /tmp, as the real one does. Then it sends three ledgers.
example ledger-node
drop_in 20-ledger
cat >/usr/local/bin/stellar-core <<END
#!/bin/sh -e
case \$1 in
    new-db) mktemp >database ;;
    run) test -s database && cat $SITE/ledgers.xdr >&3 && exec sleep 600 ;;
esac
END
chmod 755 /usr/local/bin/stellar-core
mkdir -p /etc/stellar
printf 'NETWORK_PASSPHRASE = "Made Up"\nHISTORY.own.get = "cp {0} {1}"\n' >/etc/stellar/captive-core.cfg
cp $SITE/old.crt /etc/sluice/ledger.crt
secret $SITE/old.key ledger.key
secret $SITE/token ledger.tokens
start
eventually 'ledgers_of_the_node wss://core.example.net:8462 --ca $SITE/old.crt --token-file $SITE/token'

# A reload takes over a new certificate and a new token.
echo new-$TOKEN >token
cp $SITE/new.crt /etc/sluice/ledger.crt
secret $SITE/new.key ledger.key
secret token ledger.tokens
systemctl reload sluice
eventually 'ledgers_of_the_node wss://core.example.net:8462 --ca $SITE/new.crt --token-file token'
if ledgers_of_the_node wss://core.example.net:8462 --ca $SITE/new.crt --token-file $SITE/token; then exit 1; fi
