#!/usr/bin/env bash
# `skiff status` reports a bucket with versioning until a lifecycle rule expires its deleted versions. A repository in it is repaired too.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$here/bucket.bash"
bucket; site 1
is "a plain bucket" "" "$(problems | grep BucketKeepsVersions)"
# Even a suspended versioning keeps the objects from before.
must s3 put_bucket_versioning '{"VersioningConfiguration": {"Status": "Suspended"}}'
await "the report" 'problems | grep "BucketKeepsVersions.*no lifecycle rule"'
must s3 put_bucket_versioning '{"VersioningConfiguration": {"Status": "Enabled"}}'
must s3 put_bucket_lifecycle_configuration '{"LifecycleConfiguration":
  {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": ""}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}]}}'

filled data n1 first; head -c 1M /dev/urandom >$(directory_of data)/large; backup data first
pack=$(s3 list_objects_v2 '{"Prefix": "volumes/"}' | jq '.Contents | max_by(.Size).Key')
must s3 put_object "{\"Key\": $pack, \"Body\": \"damaged\"}"
backup data second; await "the end of the repair" '! problems | grep -i backup'
unpack second; is "differences" "" "$(diff -r $(directory_of data) $D/out/data 2>&1)"
within 60 '! problems | grep BucketKeepsVersions'; is "a bucket with a rule" "" "$(problems | grep BucketKeepsVersions)"
tally
