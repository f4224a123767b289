#!/usr/bin/env bash
# The kubelet answers 408 to a request whose body breaks off. Servers take 400 to mean that the kubelet lacks the action, and give up.
. "$CHECKS/lib.sh"
up 1
{
  k create serviceaccount mover
  k create clusterrole mover --verb create --resource nodes/proxy
  k create clusterrolebinding mover --clusterrole mover --serviceaccount default:mover
} >/dev/null
# The kubelet would remember an early denial.
within 20 k --as system:serviceaccount:default:mover auth can-i create nodes --subresource proxy || broken "the account has no rights"
header=$(bearer "$(token default mover)")

# post BODY LENGTH: announces LENGTH bytes and prints the status. If BODY is shorter, the client closes its half of the connection.
post() {
  on 0 python3 - "$header" "$@" <<'PYTHON'
import socket, ssl, sys

header, body, length = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
tls = context.wrap_socket(socket.create_connection(("198.18.0.1", 10250), timeout=30))
tls.sendall(f"POST /localVolumes/list HTTP/1.1\r\nHost: n1\r\n{header}\r\nContent-Length: {length}\r\n\r\n{body}".encode())
if len(body) < int(length):
    # The method of the TLS socket would also stop decrypting.
    socket.socket.shutdown(tls, socket.SHUT_WR)
print(tls.makefile().readline().split()[1])
PYTHON
}

is "a whole request" 200 "$(post '[]' 2)"
is "a whole request that makes no sense" 400 "$(post '[' 1)"
is "a valid list of over 64 KiB" 400 "$(post "$(printf '[%65535s]' '')" 65537)"
is "a request that breaks off" 408 "$(post '[' 2)"
tally
