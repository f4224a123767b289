# Runs the commands in $1 while `kubectl proxy` with the other arguments serves $url.
commands=$1; shift
: >proxy.out
kubectl proxy --port=0 "$@" >proxy.out 2>&1 &
trap "kill $!" EXIT
until [ -s proxy.out ]; do sleep 0.1; done
url=http://$(sed -n 's/Starting to serve on //p' proxy.out)
status() { curl -s --path-as-is -o /dev/null -w '%{http_code}\n' "$@"; }
eval "$commands"
