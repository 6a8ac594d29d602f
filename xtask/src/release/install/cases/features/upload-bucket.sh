# Only root can read the dummy credentials. bucket.rs is the server, and takes only segments.
printf 'AWS_%s\n' ACCESS_KEY_ID=dummy SECRET_ACCESS_KEY=dummy REGION=dummy ENDPOINT=http://bucket.example:9000 ALLOW_HTTP=true >bucket.env
chmod 600 bucket.env
hands_over 'upload = "s3://bucket/main"\nupload_manifest = false' EnvironmentFile=$PWD/bucket.env
segment=$(basename /var/lib/sluice/store/*.tri)
test -e $SITE/bucket/$segment.complete
cat $SITE/bucket/$segment.0* | cmp - /var/lib/sluice/store/$segment
