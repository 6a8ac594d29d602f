# The example has one core, so a CPU is free for the conversion.
example demo
sed '/^\[\[store]]/a tables = "/var/lib/sluice/lake"' $SITE/demo.toml >$CONFIG
start
send sluice-a 239.192.0.1:10378
stored /var/lib/sluice/store
stop
ls /var/lib/sluice/lake/deep/price_level/date=*/box=*/*.parquet
