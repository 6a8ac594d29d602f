install -d -o sluice -g sluice /data/archive
hands_over 'upload = "/data/archive"' ReadWritePaths=-/data/archive
cmp /var/lib/sluice/store/*.tri /data/archive/*.tri
