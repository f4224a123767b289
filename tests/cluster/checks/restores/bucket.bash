# Sourced after backups.bash. s3 OPERATION [JSON] calls the bucket with Amazon's own library.
s3() {
  local python=$CHECKS/../../../target/moto/bin/python3; [ -x $python ] || python=python3
  on 0 $python $CHECKS/restores/bucket.py "198.18.0.254:$(cut -d ' ' -f 1 $D/s3.out)" "$ACCESS_KEY" "$SECRET_KEY" "$@"
}
