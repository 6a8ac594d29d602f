# One core, so that a CPU is free for the conversion.
example demo
awk -v RS= -v ORS='\n\n' '!(/\[\[core]]/ && /"work"/)' $SITE/demo.toml >$CONFIG
sed -i 's/"work"/"rx"/; /^\[\[store]]/a tables = "/var/lib/sluice/lake"' $CONFIG
start
send sluice-a 239.192.0.1:10378
stored /var/lib/sluice/store
stop
ls /var/lib/sluice/lake/deep/price_level/date=*/box=*/*.parquet
